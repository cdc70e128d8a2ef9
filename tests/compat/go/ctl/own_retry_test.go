package ctl

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"kontiki/tests/member"
)

// flaky fails its first read and its first write with an error that leaves their outcome open.
type flaky struct {
	pb.UnimplementedKVServer
	reads, writes atomic.Int32
}

func (f *flaky) Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error) {
	if f.reads.Add(1) == 1 {
		return nil, rpctypes.ErrGRPCTimeout
	}
	return &pb.RangeResponse{}, nil
}

func (f *flaky) Put(context.Context, *pb.PutRequest) (*pb.PutResponse, error) {
	if f.writes.Add(1) == 1 {
		return nil, rpctypes.ErrGRPCTimeout
	}
	return &pb.PutResponse{}, nil
}

// TestCtlRepeatsNoWrite: after a transient error a read is sent again, and a write that may have arrived is not.
func TestCtlRepeatsNoWrite(t *testing.T) {
	subject(t)
	server, listener := grpc.NewServer(), member.Must(net.Listen("tcp", "127.0.0.1:0"))
	pb.RegisterKVServer(server, &flaky{})
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	at := "--endpoints=" + listener.Addr().String()
	ctl(t, "", at, patient, "get", "k")
	ctl(t, "request timed out", at, patient, "put", "k", "v")
}
