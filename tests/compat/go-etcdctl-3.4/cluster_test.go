// Package etcdctl34 runs etcdctl 3.4 against clusters of a real etcd and of kontiki.
//
// With --cluster, it calls the members that the cluster lists. The `:authority` of these calls holds the URL of a member,
// scheme included.
package etcdctl34

import (
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/etcdctl/ctlv3"

	"kontiki/tests/member"
)

const (
	// commandVariable makes the test binary run as etcdctl.
	commandVariable = "RUN_AS_ETCDCTL"
	// commandTimeout bounds one etcdctl.
	commandTimeout = 20 * time.Second
)

func TestMain(m *testing.M) {
	if os.Getenv(commandVariable) != "" {
		ctlv3.Start()
		return
	}
	os.Exit(m.Run())
}

// TestCluster: commands with --cluster reach every member through any one of them.
func TestCluster(t *testing.T) {
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			members := member.Cluster(t, kind, 3)
			var want []string
			for _, m := range members {
				want = append(want, m.URL())
			}
			slices.Sort(want)
			for _, m := range members {
				var statuses []struct{ Endpoint string }
				etcdctl(t, &statuses, "--endpoints", m.Address, "endpoint", "status", "--cluster")
				var answered []string
				for _, one := range statuses {
					answered = append(answered, one.Endpoint)
				}
				slices.Sort(answered)
				if !slices.Equal(answered, want) {
					t.Errorf("endpoint status --cluster: got %v, want %v", answered, want)
				}
				var healths []struct{ Health bool }
				etcdctl(t, &healths, "--endpoints", m.Address, "endpoint", "health", "--cluster")
				if len(healths) != 3 {
					t.Errorf("endpoint health --cluster: got %v, want 3 members", healths)
				}
			}
		})
	}
}

// etcdctl runs one command, which must succeed, and decodes its output.
func etcdctl(t *testing.T, output any, arguments ...string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, os.Args[0], append([]string{"--write-out", "json"}, arguments...)...)
	// None of the machine's own settings for etcdctl.
	cmd.Env = []string{commandVariable + "=1", "HOME=" + t.TempDir()}
	cmd.Stderr = t.Output()
	printed, err := cmd.Output()
	if err != nil {
		t.Fatalf("etcdctl %v: %v\n%s", arguments, err, printed)
	}
	if err := json.Unmarshal(printed, output); err != nil {
		t.Fatalf("etcdctl %v: %v\n%s", arguments, err, printed)
	}
}
