package operate

import (
	"crypto/sha256"
	"net"
	"os"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"kontiki/tests/member"
)

// TestBackupIsReadBack: a member sends an invalid snapshot with a valid digest. No backup is saved.
func TestBackupIsReadBack(t *testing.T) {
	t.Parallel()
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(stream); strings.HasSuffix(method, "/Snapshot") {
			pages := make([]byte, 4*4096)
			digest := sha256.Sum256(pages)
			if err := stream.SendMsg(&pb.SnapshotResponse{Blob: pages}); err != nil {
				return err
			}
			return stream.SendMsg(&pb.SnapshotResponse{Blob: digest[:]})
		}
		// A ShardsResponse with one shard, whose leader is 1.
		shards := &emptypb.Empty{}
		shards.ProtoReflect().SetUnknown([]byte("\x12\x02\x18\x01"))
		return stream.SendMsg(shards)
	}))
	listener := member.Must(net.Listen("tcp", "127.0.0.1:0"))
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	parent := t.TempDir()
	out, err := output(t, member.Subject(t).Binary, "backup", parent+"/backup", "--endpoints", listener.Addr().String())
	if left := member.Must(os.ReadDir(parent)); err == nil || len(left) > 0 || !strings.Contains(out, "cannot be restored") {
		t.Errorf("%v, %v: %s", err, left, out)
	}
}
