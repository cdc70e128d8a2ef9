package secure

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/hmac"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/member"
)

// getWith reads with a token, and without the client's own logins and retries.
func getWith(t *testing.T, client *clientv3.Client, token string) error {
	ctx := metadata.AppendToOutgoingContext(patient(t), "authorization", "Bearer "+token)
	connection := member.Must(grpc.NewClient(client.Endpoints()[0], grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer connection.Close()
	_, err := pb.NewKVClient(connection).Range(ctx, &pb.RangeRequest{Key: []byte("a")})
	return rpctypes.Error(err)
}

func logIn(t *testing.T, client *clientv3.Client) string {
	return member.Must(client.Authenticate(patient(t), "ann", as("ann").Password)).Token
}

// TestSignedTokens: kontiki and etcd accept each other's tokens, for each kind of key, and refuse forged and old ones alike.
func TestSignedTokens(t *testing.T) {
	rsaKey := member.Must(rsa.GenerateKey(rand.Reader, 2048))
	pair := func(key crypto.Signer) string {
		return member.WritePEM(t, "PRIVATE KEY", member.Must(x509.MarshalPKCS8PrivateKey(key))) +
			",pub-key=" + member.WritePEM(t, "PUBLIC KEY", member.Must(x509.MarshalPKIXPublicKey(key.Public())))
	}
	certificate := member.NewAuthority(t)
	for method, keys := range map[string]string{
		"HS512": certificate.KeyFile,
		"RS256": member.WritePEM(t, "RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(rsaKey)) +
			",pub-key=" + member.WritePEM(t, "RSA PUBLIC KEY", x509.MarshalPKCS1PublicKey(&rsaKey.PublicKey)),
		"PS384": pair(rsaKey),
		"ES256": certificate.KeyFile + ",pub-key=" + certificate.CertFile,
		"ES384": pair(member.Must(ecdsa.GenerateKey(elliptic.P384(), rand.Reader))),
		"ES512": writeFile(t, withoutPublicPart(keyTypes["P-521"]())) + ",pub-key=,ttl=",
		"EdDSA": pair(ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))),
	} {
		t.Run(method, func(t *testing.T) {
			t.Parallel()
			flags := []string{"--auth-token=jwt,sign-method=" + method + ",priv-key=" + keys}
			members := member.Group(t, member.Options{Flags: flags}, member.Newest(t), member.Subject(t))
			var tokens []string
			for _, m := range members {
				enableAuth(t, m)
				tokens = append(tokens, logIn(t, connect(t, clientv3.Config{}, m.Address)))
			}
			for i, m := range members {
				client, ann := connect(t, clientv3.Config{}, m.Address), connect(t, as("ann"), m.Address)
				check := func(token string, want error) {
					t.Helper()
					if err := getWith(t, client, token); !errors.Is(err, want) {
						t.Errorf("%s: %v, want %v", m.Kind.Name, err, want)
					}
				}
				encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
				parts := strings.Split(tokens[i], ".")
				check(tokens[1-i], nil)
				check(parts[0]+"."+encode(`{"username":"root","revision":99}`)+"."+parts[2], rpctypes.ErrInvalidAuthToken)
				check(encode(`{"alg":"none"}`)+"."+parts[1]+".", rpctypes.ErrInvalidAuthToken)
				member.Must(connect(t, as("root"), m.Address).RoleAdd(patient(t), "new"))
				check(tokens[i], rpctypes.ErrAuthOldRevision)
				checkPut(t, ann, "a", nil)
			}
		})
	}
	checkNoStart(t, "does not belong", "--auth-token=jwt,sign-method=ES256,priv-key="+certificate.KeyFile+",pub-key="+member.NewAuthority(t).CertFile)
	checkNoStart(t, "does not fit sign-method", "--auth-token=jwt,sign-method=ES512,pub-key="+certificate.CertFile)
	checkNoStart(t, "priv-key: the RSA key has 1024 bits; use", "--auth-token=jwt,sign-method=RS256,priv-key="+writeFile(t, pkcs8(keyTypes["RSA 1024"]())))
}

// TestTokensOfOtherIssuers: kontiki and etcd read the same headers and claims from a token with a valid signature.
func TestTokensOfOtherIssuers(t *testing.T) {
	t.Parallel()
	secret := []byte("secret")
	flags := []string{"--auth-token=jwt,sign-method=HS256,priv-key=" + writeFile(t, secret)}
	for _, m := range member.Group(t, member.Options{Flags: flags}, member.Newest(t), member.Subject(t)) {
		enableAuth(t, m)
		client := connect(t, clientv3.Config{}, m.Address)
		revision := member.Must(connect(t, as("root"), m.Address).AuthStatus(patient(t))).AuthRevision
		check := func(header, claims string, want bool) {
			t.Helper()
			claims = strings.ReplaceAll(claims, "ANN", fmt.Sprint(`"username":"ann","revision":`, revision))
			encode, signer := base64.RawURLEncoding.EncodeToString, hmac.New(sha256.New, secret)
			signed := encode([]byte(header)) + "." + encode([]byte(claims))
			signer.Write([]byte(signed))
			err := getWith(t, client, signed+"."+encode(signer.Sum(nil)))
			if want && err != nil || !want && !errors.Is(err, rpctypes.ErrInvalidAuthToken) {
				t.Errorf("%s: %s %s: %v", m.Kind.Name, header, claims, err)
			}
		}
		for claims, want := range map[string]bool{
			`{ANN}`: true, `{ANN.0,"exp":9999999999.5}`: true, `{ANN,"exp":1e10,"nbf":1.5,"iat":9999999999,"aud":["a"]}`: true,
			`{ANN,"nbf":-1}`: true, `{"username":"other",ANN}`: true,
			`{ANN,"exp":1.5}`: false, `{ANN,"exp":-1}`: false, `{ANN,"exp":null}`: false, `{ANN,"exp":"9999999999"}`: false,
			`{ANN,"nbf":9999999999.5}`: false, `{ANN,"nbf":null}`: false, `{"username":"ann"}`: false, `["ann",99,null,null]`: false,
		} {
			check(`{"kid":"a","alg":"HS256"}`, claims, want)
		}
		for _, header := range []string{`{"alg":"none"}`, `{"alg":"HS512"}`, `{}`, `a`} {
			check(header, `{ANN}`, false)
		}
	}
}

// TestSignedTokenEnds: a token that was accepted is refused after its time.
func TestSignedTokenEnds(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--auth-token=jwt,ttl=3s,sign-method=HS256,priv-key=" + member.NewAuthority(t).KeyFile}})
	enableAuth(t, m)
	client := connect(t, clientv3.Config{}, m.Address)
	var token string
	member.Await(t, func() error {
		token = logIn(t, client)
		return getWith(t, client, token)
	})
	member.Await(t, func() error {
		if err := getWith(t, client, token); !errors.Is(err, rpctypes.ErrInvalidAuthToken) {
			return fmt.Errorf("the token does not end: %v", err)
		}
		return nil
	})
}

// TestLockOutlivesItsToken: a call whose token grew old while it waited got an error, and its key kept the lock.
func TestLockOutlivesItsToken(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--auth-token=jwt,sign-method=HS256,priv-key=" + member.NewAuthority(t).KeyFile}})
	enableAuth(t, m)
	ann, root, ctx := connect(t, as("ann"), m.Address), connect(t, as("root"), m.Address), patient(t)
	held := member.Must(root.Put(ctx, "a/holder", "")).Header.Revision
	request := &v3lockpb.LockRequest{Name: []byte("a"), Lease: int64(member.Must(ann.Grant(ctx, 600)).ID)}
	locked := make(chan error)
	go func() {
		_, err := v3lockpb.NewLockClient(ann.ActiveConnection()).Lock(ctx, request)
		locked <- err
	}()
	<-root.Watch(ctx, "a/", clientv3.WithPrefix(), clientv3.WithRev(held+1))
	member.Must(root.RoleAdd(ctx, "new"))
	member.Must(root.Delete(ctx, "a/holder"))
	if err := <-locked; err != nil {
		t.Fatal(err)
	}
}

// TestUsersOfACluster: one token serves at all members, permissions outlive each member's death, an open watch outlives its
// permission, and no file holds a password or a token.
func TestUsersOfACluster(t *testing.T) {
	t.Parallel()
	members := member.Cluster(t, member.Subject(t), 3)
	enableAuth(t, members[0])
	token := logIn(t, connect(t, clientv3.Config{}, members[0].Address))
	for _, m := range members {
		member.Must(0, getWith(t, connect(t, clientv3.Config{}, m.Address), token))
	}
	for _, m := range members {
		ann := connect(t, as("ann"), m.Address)
		m.Kill(t)
		m.Restart(t)
		checkPut(t, ann, "a", nil)
		checkPut(t, ann, "b", rpctypes.ErrPermissionDenied)
	}
	ann, root := connect(t, as("ann"), members[1].Address), connect(t, as("root"), members[2].Address)
	watch := ann.Watch(patient(t), "a", clientv3.WithCreatedNotify())
	<-watch
	member.Must(root.RoleDelete(patient(t), "ann"))
	checkPut(t, ann, "a", rpctypes.ErrPermissionDenied)
	checkPut(t, root, "a", nil)
	if response := <-watch; len(response.Events) == 0 {
		t.Errorf("the open watch ends: %v", response.Err())
	}
	if response := <-ann.Watch(patient(t), "a"); !strings.Contains(fmt.Sprint(response.Err()), "permission denied") {
		t.Errorf("a new watch: %v", response)
	}
	members[0].Stop(t)
	for text, isStored := range map[string]bool{"password of": false, token: false, "$2a$04$": true} {
		if err := exec.Command("grep", "-rqF", "--", text, filepath.Dir(members[0].DataDir)).Run(); (err == nil) != isStored {
			t.Errorf("%q in data and log: %v", text, err)
		}
	}
}
