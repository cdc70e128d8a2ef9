package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// chunksMax bounds the reads that are in flight in one direction of a connection.
const chunksMax = 1_024

// delayed returns the address of a proxy that delays each direction. The proxy listens until ctx ends.
func delayed(ctx context.Context, address string, delay time.Duration) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	context.AfterFunc(ctx, func() { _ = listener.Close() })
	go func() {
		for {
			near, err := listener.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", address)
			if err != nil {
				_ = near.Close()
				continue
			}
			go copyDelayed(near, far, delay)
			go copyDelayed(far, near, delay)
		}
	}()
	return listener.Addr().String()
}

func copyDelayed(to, from net.Conn, delay time.Duration) {
	type chunk struct {
		bytes []byte
		due   time.Time
	}
	chunks := make(chan chunk, chunksMax)
	go func() {
		defer close(chunks)
		buffer := make([]byte, 64<<10)
		for count, err := from.Read(buffer); err == nil; count, err = from.Read(buffer) {
			chunks <- chunk{bytes.Clone(buffer[:count]), time.Now().Add(delay)}
		}
	}()
	defer to.Close()
	timer := newTimer()
	defer timer.Close()
	for next := range chunks {
		if wait := time.Until(next.due); wait > 0 {
			timer.start(wait, 0)
			timer.wait()
		}
		// After an error, the other direction closes from.
		_, _ = to.Write(next.bytes)
	}
}

// timer is a timerfd. Go's timers fire up to a millisecond late, which would count as latency.
type timer struct {
	*os.File
	descriptor int
}

func newTimer() timer {
	descriptor, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	check(err)
	return timer{os.NewFile(uintptr(descriptor), "timerfd"), descriptor}
}

// start lets the timer fire after first, and then at each interval unless that is zero.
func (t timer) start(first, interval time.Duration) {
	times := unix.ItimerSpec{Value: unix.NsecToTimespec(first.Nanoseconds()), Interval: unix.NsecToTimespec(interval.Nanoseconds())}
	check(unix.TimerfdSettime(t.descriptor, 0, &times, nil))
}

// wait returns how often the timer has fired since the last call, at least once.
func (t timer) wait() (count uint64) {
	check(binary.Read(t, binary.NativeEndian, &count))
	return count
}
