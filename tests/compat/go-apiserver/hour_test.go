//go:build limits

package apiserver

import (
	"flag"
	"testing"
	"time"

	"kontiki/tests/member"
)

var span = flag.Duration("span", time.Hour, "time of rolling restarts")

// TestRollingRestarts: no request of Kubernetes fails while the members are restarted in order, one a minute.
func TestRollingRestarts(t *testing.T) {
	restartEach(t, (*member.Member).Stop, *span)
	if uncertain.Load() > 0 {
		t.Errorf("the last failure: %v", lastError.Load())
	}
}
