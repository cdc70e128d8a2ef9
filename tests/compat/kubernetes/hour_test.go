//go:build limits

package kubernetes

import (
	"flag"
	"syscall"
	"testing"
	"time"
)

var span = flag.Duration("span", time.Hour, "time of rolling restarts")

// TestRollingRestarts: no request of Kubernetes fails while the members are restarted in order, one a minute.
func TestRollingRestarts(t *testing.T) {
	l := external(t, "")
	l.signal, l.span = syscall.SIGTERM, *span
	l.run(t)
	if uncertain.Load() > 0 {
		t.Errorf("the last failure: %v", lastError.Load())
	}
}
