package member

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	// piecesDelayedMax bounds the reads that a connection of a relay holds.
	piecesDelayedMax = 4096
	// socketSearchesMax bounds the reads of the kernel's socket table. A read can skip lines while other sockets close.
	socketSearchesMax = 10
)

// Network relays the peer connections of a cluster. It can delay them and isolate a member, without root.
type Network struct {
	// Delay returns the one-way delay of the next bytes. It may be nil.
	Delay     func() time.Duration
	partition atomic.Pointer[partition]
}

type partition struct {
	member *Member
	healed <-chan struct{}
	// maySend exempts the bytes from the member.
	maySend bool
	// dialed caches for each connection whether the member has opened it.
	dialed sync.Map
}

// Isolate holds back all bytes between a member and its peers until ctx ends. No connection is closed.
func (n *Network) Isolate(ctx context.Context, m *Member) {
	n.partition.Store(&partition{member: m, healed: ctx.Done()})
}

// HoldInbound holds back only the bytes towards a member, until ctx ends.
func (n *Network) HoldInbound(ctx context.Context, m *Member) {
	n.partition.Store(&partition{member: m, healed: ctx.Done(), maySend: true})
}

// Relay returns the value for Options.Relay.
func (n *Network) Relay(t testing.TB) func(peerURL string) string {
	return func(peerURL string) string {
		var listener net.Listener
		// A process that a parallel test is forking can still hold the socket that FreeAddress probed with.
		Await(t, func() (err error) {
			listener, err = net.Listen("tcp", FreeAddress(t))
			return err
		})
		context.AfterFunc(t.Context(), func() { _ = listener.Close() })
		go func() {
			for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
				far, err := net.Dial("tcp", strings.TrimPrefix(peerURL, "http://"))
				if err != nil {
					_ = near.Close()
					continue
				}
				go n.forward(near, far, func() { n.awaitLink(near, peerURL, false) })
				go n.forward(far, near, func() { n.awaitLink(near, peerURL, true) })
			}
		}()
		return "http://" + listener.Addr().String()
	}
}

func (n *Network) forward(from, to net.Conn, awaitLink func()) {
	type piece struct {
		due   time.Time
		bytes []byte
	}
	pieces := make(chan piece, piecesDelayedMax)
	defer close(pieces)
	go func() {
		defer to.Close()
		for next := range pieces {
			time.Sleep(time.Until(next.due))
			awaitLink()
			// The reader of the other direction sees the same error.
			_, _ = to.Write(next.bytes)
		}
		awaitLink()
	}()
	buffer := make([]byte, 32<<10)
	for count, err := from.Read(buffer); err == nil; count, err = from.Read(buffer) {
		due := time.Now()
		if n.Delay != nil {
			due = due.Add(n.Delay())
		}
		pieces <- piece{due, slices.Clone(buffer[:count])}
	}
}

// awaitLink blocks while one direction of a relayed connection is held back.
func (n *Network) awaitLink(accepted net.Conn, peerURL string, towardsDialer bool) {
	p := n.partition.Load()
	if p == nil {
		return
	}
	listens := p.member.PeerURL == peerURL
	dialed, known := p.dialed.Load(accepted)
	if !known {
		dialed = !listens && p.member.hasDialed(accepted)
		p.dialed.Store(accepted, dialed)
	}
	receives, sends := listens, dialed.(bool)
	if towardsDialer {
		receives, sends = sends, receives
	}
	if receives || sends && !p.maySend {
		<-p.healed
	}
}

// hasDialed reports whether the member owns the other end of a connection. All members share an IP address, so it searches /proc.
func (m *Member) hasDialed(accepted net.Conn) bool {
	const inodeColumn = 9
	ports := fmt.Sprintf(":%04X 0100007F:%04X ", accepted.RemoteAddr().(*net.TCPAddr).Port, accepted.LocalAddr().(*net.TCPAddr).Port)
	for range socketSearchesMax {
		for line := range strings.Lines(string(Must(os.ReadFile("/proc/net/tcp")))) {
			if strings.Contains(line, ports) {
				return slices.ContainsFunc(Must(filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", m.Pid()))), func(path string) bool {
					target, _ := os.Readlink(path)
					return target == "socket:["+strings.Fields(line)[inodeColumn]+"]"
				})
			}
		}
	}
	return false
}
