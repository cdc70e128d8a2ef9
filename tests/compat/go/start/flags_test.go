//go:build root

package start

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"kontiki/tests/member"
)

// TestFlagsOfHelp: each flag in the help of either etcd is known, and each switch and feature gate takes both values.
func TestFlagsOfHelp(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Older(t)} {
		help, _ := exec.Command(kind.Binary, "--help").CombinedOutput()
		flags := regexp.MustCompile(`(?m)^  (--[\w-]+)( '(?:true|false)')?`).FindAllStringSubmatch(string(help), -1)
		if len(flags) < 90 {
			t.Fatalf("%s lists only %d flags", kind.Name, len(flags))
		}
		for _, value := range []string{"=true", "=false"} {
			// The command reports all errors in a member's flags, and starts nothing.
			words, gates := []string{"inspect", "--no-such-flag=1"}, "--feature-gates="
			for _, flag := range flags {
				if flag[2] != "" {
					words = append(words, flag[1]+value)
				} else if flag[1] != "--proxy" {
					words = append(words, flag[1]+"=")
				}
			}
			for _, gate := range regexp.MustCompile(`(\w+)=true\|false`).FindAllStringSubmatch(string(help), -1) {
				gates += gate[1] + value + ","
			}
			out, _ := exec.Command(member.Subject(t).Binary, append(words, gates)...).CombinedOutput()
			if strings.Count(string(out), "not defined") != 1 || regexp.MustCompile(`(?m)^ +--.*`+value+`|not a known gate|not supported`).Match(out) {
				t.Errorf("flags of %s: %s", kind.Name, out)
			}
		}
	}
}

// TestUnusualValues: Kontiki starts with values that etcd starts with.
func TestUnusualValues(t *testing.T) {
	useHosts(t, "")
	withBoth(t, func(t *testing.T, kind member.Kind) {
		m := member.Start(t, kind, member.Options{Flags: strings.Fields(`--enable-distributed-tracing
			--name=other --initial-cluster=default=http://localhost:2380
			--feature-gates=AllAlpha=true,SetMemberLocalAddr=true --quota-backend-bytes=1_000_000_000 --metrics=all
			--log-level= --log-format= --grpc-keepalive-min-time=-1s --grpc-keepalive-interval=-1s --grpc-keepalive-timeout=-1s
			--warning-unary-request-duration=-1s --watch-progress-notify-interval=-1s`)})
		if kind == member.Subject(t) {
			for _, warning := range []string{"tracing is not implemented", "using basic", "counts as 0"} {
				m.AwaitLog(t, warning, func() {})
			}
		}
	})
}
