package secure

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/net/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/member"
)

// visitor makes calls without the retries and logins of etcd's client. Its token may be empty.
type visitor struct {
	t       *testing.T
	address string
	tls     *tls.Config
	token   string
}

func (v visitor) grpc() (*grpc.ClientConn, context.Context) {
	connection := member.Must(grpc.NewClient(v.address, grpc.WithTransportCredentials(credentials.NewTLS(v.tls))))
	v.t.Cleanup(func() { _ = connection.Close() })
	if v.token == "" {
		return connection, patient(v.t)
	}
	return connection, metadata.AppendToOutgoingContext(patient(v.t), rpctypes.TokenFieldNameGRPC, v.token)
}

func (v visitor) http(verb, path, body string) (*http.Response, error) {
	request := member.Must(http.NewRequestWithContext(patient(v.t), verb, "https://"+v.address+path, strings.NewReader(body)))
	if v.token != "" {
		request.Header.Set("Authorization", v.token)
	}
	return (&http.Transport{TLSClientConfig: v.tls.Clone(), DisableKeepAlives: true}).RoundTrip(request)
}

// served returns the ways on which the visitor has read or written data.
func (v visitor) served() (ways []string) {
	note := func(way string, _ any, err error) {
		if err == nil {
			ways = append(ways, way)
		}
	}
	connection, ctx := v.grpc()
	kv, key := pb.NewKVClient(connection), []byte("a")
	for _, key := range [][]byte{key, []byte("a/sharded")} {
		response, err := kv.Range(ctx, &pb.RangeRequest{Key: key, Serializable: true})
		note("range", response, err)
		put, err := kv.Put(ctx, &pb.PutRequest{Key: key})
		note("put", put, err)
	}
	if snapshot, err := pb.NewMaintenanceClient(connection).Snapshot(metadata.AppendToOutgoingContext(ctx, "kontiki-shard", "0"), &pb.SnapshotRequest{}); err == nil {
		part, err := snapshot.Recv()
		note("snapshot", part, err)
	}
	if watch, err := pb.NewWatchClient(connection).Watch(ctx); err == nil {
		_ = watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: key}}})
		if response, err := watch.Recv(); !response.GetCanceled() {
			note("watch", response, err)
		}
	}
	for _, way := range [][3]string{{"json", "POST", "/v3/kv/range"}, {"v2 read", "GET", "/v2/keys"}, {"v2 write", "PUT", "/v2/keys/a?value=v"}} {
		if response, err := v.http(way[1], way[2], `{"key":"YQ=="}`); err == nil {
			if _ = response.Body.Close(); response.StatusCode < 300 {
				ways = append(ways, way[0])
			}
		}
	}
	config := member.Must(websocket.NewConfig("wss://"+v.address+"/v3/kv/range", "https://"+v.address))
	config.TlsConfig, config.Header = v.tls.Clone(), http.Header{}
	if v.token != "" {
		config.Header.Set("Authorization", v.token)
	}
	if socket, err := config.DialContext(ctx); err == nil {
		defer socket.Close()
		var text string
		if websocket.Message.Send(socket, `{"key":"YQ=="}`) == nil && websocket.Message.Receive(socket, &text) == nil && strings.Contains(text, "kvs") {
			ways = append(ways, "websocket")
		}
	}
	return ways
}

// TestOptionalCertificates: without a certificate, only a login gives access, and only while authentication is on.
func TestOptionalCertificates(t *testing.T) {
	t.Parallel()
	checkNoStart(t, "needs --trusted-ca-file", "--client-cert-optional")
	for name, token := range map[string]string{"simple": "simple", "signed": "jwt,sign-method=HS256,priv-key=" + member.WritePEM(t, "SECRET", []byte("s"))} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			checkOptionalCertificates(t, token)
		})
	}
}

func checkOptionalCertificates(t *testing.T, token string) {
	ca, ctx := member.NewAuthority(t), patient(t)
	flags := append(ca.Flags("", ca.Issue("", loopback)), "--client-cert-optional", "--enable-v2", "--shard-prefixes=a/", "--auth-token", token)
	m := member.Start(t, member.Subject(t), member.Options{Secure: true, Flags: flags})
	certified := visitor{t, m.SecureAddress, ca.Client(ca.Issue("root", "")), ""}
	with := func(token string) visitor { return visitor{t, m.SecureAddress, ca.Client(nil), token} }
	foreign, foreignPair := with(""), member.NewAuthority(t).Issue("root", "")
	foreign.tls.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &foreignPair.Certificate, nil }
	check := func(v visitor, want string) {
		t.Helper()
		if got := fmt.Sprint(v.served()); got != want {
			t.Fatalf("with the token %q: %s, want %s", v.token, got, want)
		}
	}
	const all = "[range put range put snapshot watch json v2 read v2 write websocket]"
	strangers := []visitor{with(""), with("forged.1"), with("Basic cm9vdDp3cm9uZw=="), foreign}
	checkStrangers := func() {
		t.Helper()
		for _, v := range strangers {
			check(v, "[]")
			if response, err := v.http("GET", "/ui/state", ""); err == nil && response.StatusCode != http.StatusUnauthorized {
				t.Fatalf("the console responds with %s", response.Status)
			}
		}
	}
	check(certified, all)
	checkStrangers()

	root := connect(t, clientv3.Config{TLS: certified.tls}, "https://"+m.SecureAddress)
	member.Must(root.UserAdd(ctx, "root", "password"))
	member.Must(root.UserGrantRole(ctx, "root", "root"))
	member.Must(root.AuthEnable(ctx))
	checkStrangers()
	connection, _ := with("").grpc()
	user := with(member.Must(pb.NewAuthClient(connection).Authenticate(ctx, &pb.AuthenticateRequest{Name: "root", Password: "password"})).Token)
	// The v2 API takes a password in place of a token.
	check(user, "[range put range put snapshot watch json websocket]")
	basic := with("Basic cm9vdDpwYXNzd29yZA==")
	check(basic, "[v2 read v2 write]")

	var watches []*bufio.Reader
	for _, key := range []string{"YQ==", "YS9zaGFyZGVk"} {
		response := member.Must(user.http("POST", "/v3/watch", `{"create_request":{"key":"`+key+`"}}`))
		watches = append(watches, bufio.NewReader(response.Body))
		member.Must(watches[len(watches)-1].ReadString('\n'))
	}
	own := root.Watch(ctx, "a", clientv3.WithCreatedNotify())
	<-own
	member.Must(root.AuthDisable(ctx))
	member.Must(root.Put(ctx, "a", "secret"))
	member.Must(root.Put(ctx, "a/sharded", "secret"))
	for _, watch := range watches {
		if rest, _ := io.ReadAll(watch); strings.Contains(string(rest), "events") || !strings.Contains(string(rest), "authentication is off") {
			t.Fatalf("a watch continues with %s", rest)
		}
	}
	if response := <-own; len(response.Events) == 0 {
		t.Fatalf("the watch with a certificate has ended: %v", response.Err())
	}
	strangers = append(strangers, user, basic)
	checkStrangers()
	check(certified, all)
}
