package client

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/net/http2"

	"kontiki/tests/member"
)

func deadline(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), scenarioTimeout)
	t.Cleanup(cancel)
	return ctx
}

// ping sends pings on a connection without streams. It returns the text of the GOAWAY, or nothing if all got a response.
func ping(t *testing.T, connection net.Conn) string {
	t.Helper()
	defer connection.Close()
	member.Must(0, connection.SetDeadline(time.Now().Add(scenarioTimeout)))
	member.Must(io.WriteString(connection, http2.ClientPreface))
	framer := http2.NewFramer(connection, connection)
	member.Must(0, framer.WriteSettings())
	member.Must(0, framer.WritePing(false, [8]byte{}))
	for pongs := 0; pongs < 10; {
		switch frame := answer(framer.ReadFrame()).or(t).(type) {
		case *http2.GoAwayFrame:
			return string(frame.DebugData())
		case *http2.PingFrame:
			pongs++
			// The server may have closed the connection. Its GOAWAY is read next.
			_ = framer.WritePing(false, [8]byte{})
		}
	}
	return ""
}

// TestPingsWithoutStreams: gRPC's rule for pings applies to a plain port, and not to a TLS port that also serves HTTP.
func TestPingsWithoutStreams(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	own := ca.Issue("host", "127.0.0.1")
	config := ca.Client(own)
	config.NextProtos = []string{"h2"}
	members := member.Group(t, member.Options{Secure: true, Flags: ca.Flags("", own)}, member.Subject(t), member.Newest(t))
	for _, m := range members {
		check(t, m.Kind.Name+" with TLS", ping(t, member.Must(tls.Dial("tcp", m.SecureAddress, config))), "")
		check(t, m.Kind.Name+" without TLS", ping(t, member.Must(net.Dial("tcp", m.Address))), "too_many_pings")
	}
	members[0].AwaitLog(t, `"reason":"too_many_pings"`, func() {})
}

// openWatches opens one stream for each watch.
func openWatches(t *testing.T, m *member.Member, count int) {
	client, ctx := dial(t, m.Address), deadline(t)
	create := &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}}}
	streams := make([]pb.Watch_WatchClient, count)
	for i := range streams {
		streams[i] = answer(pb.NewWatchClient(client.ActiveConnection()).Watch(ctx)).or(t)
		member.Must(0, streams[i].Send(create))
	}
	for _, stream := range streams {
		check(t, "created", answer(stream.Recv()).or(t).Created, true)
	}
}

// TestStreamPerWatch: a client with one stream for each watch hung at stream 4,097. The log names a limit that is reached.
func TestStreamPerWatch(t *testing.T) {
	t.Parallel()
	openWatches(t, member.Start(t, member.Subject(t), member.Options{}), 5_000)
	limited := member.Start(t, member.Subject(t), member.Options{Flags: []string{"--max-concurrent-streams=8"}})
	openWatches(t, limited, 8)
	limited.AwaitLog(t, "has reached --max-concurrent-streams", func() {})
}

// TestOutOfDescriptors: the log says why connections are rejected. Not parallel: a concurrent fork could keep the script open.
func TestOutOfDescriptors(t *testing.T) {
	kind := member.Subject(t)
	script := filepath.Join(t.TempDir(), "limited")
	member.Must(0, os.WriteFile(script, fmt.Appendf(nil, "#!/bin/sh\nulimit -n 256 && exec '%s' \"$@\"\n", kind.Binary), 0o700))
	kind.Binary = script
	m := member.Start(t, kind, member.Options{})
	for range 256 {
		defer member.Must(net.Dial("tcp", m.Address)).Close()
	}
	m.AwaitLog(t, "raise LimitNOFILE", func() {})
}

// TestBothSchemesOnOnePort: gRPC and HTTP are served with and without TLS, whichever URL comes first, beside a silent client.
func TestBothSchemesOnOnePort(t *testing.T) {
	t.Parallel()
	ca := member.NewAuthority(t)
	own := ca.Issue("host", "127.0.0.1")
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		for _, urls := range []string{"%s,http://%s,https://%[2]s", "%s,https://%s,http://%[2]s"} {
			address := member.FreeAddress(t)
			flags := append(ca.Flags("", own), "--listen-client-urls="+fmt.Sprintf(urls, member.OwnURL, address))
			member.Start(t, kind, member.Options{Flags: flags})
			defer member.Must(net.Dial("tcp", address)).Close()
			for scheme, config := range map[string]*tls.Config{"http://": nil, "https://": ca.Client(own)} {
				client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{scheme + address}, TLS: config, Logger: zap.NewNop()}))
				defer client.Close()
				answer(client.Put(deadline(t), "k", "v")).or(t)
				web := http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
				response := answer(web.Get(scheme + address + "/version")).or(t)
				check(t, kind.Name+" "+scheme, response.StatusCode, http.StatusOK)
				_ = response.Body.Close()
			}
		}
	}
}
