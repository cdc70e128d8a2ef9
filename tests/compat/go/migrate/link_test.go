package migrate

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	roundTrip = 20 * time.Millisecond
	// framesDelayedMax bounds the frames that a link holds in one direction of a connection.
	framesDelayedMax = 1 << 16
)

// The parts of HTTP/2 that a link needs to count calls.
const (
	preface          = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	frameHeaderBytes = 9
	kindHeaders      = 1
	kindReset        = 3
	flagEndStream    = 1
)

// link is a proxy that delays the calls of a member's clients. It closes connections without HTTP/2.
type link struct {
	address string
	// stalled holds the responses back while it is locked.
	stalled sync.RWMutex
	// pipelined counts the calls that began while another call of their connection had no response yet.
	pipelined atomic.Int64
}

func newLink(t *testing.T, to *member.Member) *link {
	listener := member.Must(net.Listen("tcp", member.FreeAddress(t)))
	context.AfterFunc(t.Context(), func() { _ = listener.Close() })
	l := &link{address: listener.Addr().String()}
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			go l.serve(near, to.Address)
		}
	}()
	return l
}

func (l *link) serve(near net.Conn, address string) {
	defer near.Close()
	first := make([]byte, len(preface))
	if _, err := io.ReadFull(near, first); err != nil || string(first) != preface {
		return
	}
	far, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer far.Close()
	_, _ = far.Write(first)
	var mutex sync.Mutex
	open := map[uint32]bool{}
	note := func(frame []byte, isRequest bool) {
		mutex.Lock()
		defer mutex.Unlock()
		kind, flags, stream := frame[3], frame[4], binary.BigEndian.Uint32(frame[5:])
		switch {
		case kind == kindHeaders && isRequest:
			if open[stream] = true; len(open) > 1 {
				l.pipelined.Add(1)
			}
		case kind == kindReset, kind == kindHeaders && flags&flagEndStream != 0:
			delete(open, stream)
		}
	}
	go delay(near, far, func(frame []byte) { note(frame, true) }, func([]byte) {})
	delay(far, near, func([]byte) {}, func(frame []byte) {
		l.stalled.RLock()
		defer l.stalled.RUnlock()
		note(frame, false)
	})
}

// delay passes frames on after half a round trip. It shows each frame when it arrives, and before it leaves.
func delay(from, to net.Conn, arrives, leaves func(frame []byte)) {
	type delayed struct {
		due   time.Time
		frame []byte
	}
	queue := make(chan delayed, framesDelayedMax)
	go func() {
		defer close(queue)
		for reader := bufio.NewReader(from); ; {
			header, err := reader.Peek(frameHeaderBytes)
			if err != nil {
				return
			}
			frame := make([]byte, frameHeaderBytes+binary.BigEndian.Uint32(header)>>8)
			if _, err := io.ReadFull(reader, frame); err != nil {
				return
			}
			arrives(frame)
			queue <- delayed{time.Now().Add(roundTrip / 2), frame}
		}
	}()
	defer to.Close()
	for next := range queue {
		time.Sleep(time.Until(next.due))
		leaves(next.frame)
		// The reader of the other direction sees the same error.
		_, _ = to.Write(next.frame)
	}
}
