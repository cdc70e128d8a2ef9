package migrate

import (
	"context"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/member"
)

// TestOptionalCertificates: a client without a certificate reaches the source only while that demands its login.
func TestOptionalCertificates(t *testing.T) {
	t.Parallel()
	for _, kind := range []member.Kind{member.Newest(t), member.Older(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			checkOptionalCertificates(t, kind)
		})
	}
}

func checkOptionalCertificates(t *testing.T, kind member.Kind) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	t.Cleanup(cancel)
	m := &migration{t: t, ctx: ctx, ca: member.NewAuthority(t)}
	pair := m.ca.Issue("root", "127.0.0.1")
	options := member.Options{AdvertiseOwnURL: true, Secure: true, Flags: []string{"--cert-file", pair.CertFile, "--key-file", pair.KeyFile}}
	m.source = member.ClusterOf(t, kind, 1, options)
	options.Flags = slices.Concat(m.ca.Flags("", pair), []string{"--client-cert-optional", "--migrate-from", list(m.source), "--migrate-trusted-ca-file", m.ca.CertFile})
	m.target = member.ClusterOf(t, member.Subject(t), 1, options)
	m.flags = []string{"--command-timeout=60s", "--dial-timeout=60s", "--cacert", m.ca.CertFile, "--cert", pair.CertFile, "--key", pair.KeyFile}
	m.start()

	uncertified := func(user string) *clientv3.Client {
		return m.dial(clientv3.Config{Endpoints: urls(m.target), TLS: m.ca.Client(nil), Username: user, Password: user})
	}
	// etcd's client would repeat a call with an invalid token for seconds.
	connection := member.Must(grpc.NewClient(m.target[0].SecureAddress, grpc.WithTransportCredentials(credentials.NewTLS(m.ca.Client(nil)))))
	t.Cleanup(func() { _ = connection.Close() })
	with := func(token string) context.Context {
		return metadata.AppendToOutgoingContext(ctx, rpctypes.TokenFieldNameGRPC, token)
	}
	watch := func(ctx context.Context) pb.Watch_WatchClient {
		stream := member.Must(pb.NewWatchClient(connection).Watch(ctx))
		_ = stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("ann")}}})
		return stream
	}
	strangers := []context.Context{ctx, with("forged.1")}
	checkStrangers := func() {
		t.Helper()
		for number, ctx := range strangers {
			kv := pb.NewKVClient(connection)
			for _, err := range []error{errorOf(kv.Put(ctx, &pb.PutRequest{Key: []byte("ann")})),
				errorOf(kv.Range(ctx, &pb.RangeRequest{Key: []byte("ann")})), errorOf(watch(ctx).Recv())} {
				if err = rpctypes.Error(err); err != rpctypes.ErrUserEmpty && err != rpctypes.ErrInvalidAuthToken {
					t.Fatalf("stranger %d: %v", number, err)
				}
			}
		}
	}
	checkStrangers()
	m.enableAuth()
	checkStrangers()

	var watches []pb.Watch_WatchClient
	for _, name := range []string{"ann", "root"} {
		client := uncertified(name)
		login := with(member.Must(client.Authenticate(ctx, name, name)).Token)
		member.Must(client.MemberList(ctx))
		member.Must(client.KeepAliveOnce(ctx, member.Must(client.Grant(ctx, 60)).ID))
		stream := watch(login)
		member.Must(stream.Recv())
		strangers, watches = append(strangers, login), append(watches, stream)
	}
	// The event exceeds the window of its stream.
	value := strings.Repeat("v", 1<<20)
	member.Must(uncertified("ann").Put(ctx, "ann", value))
	for _, stream := range watches {
		if got := member.Must(stream.Recv()).Events[0].Kv.Value; string(got) != value {
			t.Fatalf("the event has %d bytes", len(got))
		}
	}
	member.Must(m.connect(m.source, "root").AuthDisable(ctx))
	member.Must(m.connect(m.target, "").Put(ctx, "ann", "secret"))
	for _, stream := range watches {
		m.expect("an open watch", rpctypes.Error(errorOf(stream.Recv())), rpctypes.ErrUserEmpty)
	}
	checkStrangers()
}
