package migrate

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"

	"kontiki/tests/member"
)

// TestLoginBeforePromotion: a stream survives a promotion between its login and its start.
func TestLoginBeforePromotion(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, true)
	m.start()
	lease := member.Must(m.connect(m.source, "root").Grant(m.ctx, leaseTTL)).ID
	var loggedIn, done sync.WaitGroup
	promoted := make(chan struct{})
	for name, open := range map[string]func(*clientv3.Client) error{
		"watch": func(client *clientv3.Client) error {
			response := <-client.Watch(m.ctx, "ann", clientv3.WithCreatedNotify())
			return response.Err()
		},
		"renewal": func(client *clientv3.Client) error { return errorOf(client.KeepAliveOnce(m.ctx, lease)) },
	} {
		var client *clientv3.Client
		await := sync.OnceFunc(func() {
			loggedIn.Done()
			<-promoted
			// The member sees the promotion at the next call. This call leaves the client's token as it is.
			_, _ = client.Authenticate(m.ctx, "ann", "ann")
		})
		client = m.connect(m.target, "ann", grpc.WithChainStreamInterceptor(func(ctx context.Context, kind *grpc.StreamDesc,
			connection *grpc.ClientConn, method string, begin grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			await()
			return begin(ctx, kind, connection, method, options...)
		}))
		loggedIn.Add(1)
		done.Go(func() {
			if err := open(client); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		})
	}
	loggedIn.Wait()
	_, err := m.spawn("finish", "--yes").wait()
	close(promoted)
	done.Wait()
	m.expect("finish", err, nil)
}

// TestPassedCallsAreObserved: calls for the source, also compressed ones, are in the member's metrics and its audit log.
func TestPassedCallsAreObserved(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, true)
	m.start()
	ann := m.dial(clientv3.Config{Endpoints: urls(m.target), TLS: m.certified("ann")})
	member.Must(ann.Put(m.ctx, "ann/key", "secret"))
	bob := m.connect(m.target, "bob", grpc.WithDefaultCallOptions(grpc.UseCompressor(gzip.Name)))
	member.Must(bob.Put(m.ctx, "bob/key", "secret"))
	if _, err := bob.Get(m.ctx, "ann/key"); err == nil {
		t.Fatal("bob has read the key of ann")
	}
	puts := regexp.MustCompile(`grpc_server_handled_total{grpc_code="OK",grpc_method="Put".* (\d+)`)
	if found := puts.FindStringSubmatch(page(m.target[0], "/metrics")); found == nil || found[1] != "2" {
		t.Errorf("the metrics have %q, want 2 puts", found)
	}
	member.Await(t, func() error {
		lines := string(member.Must(os.ReadFile(m.auditLog)))
		for _, want := range []string{
			`"user":"ann",.*"kind":"write",.*"passed":true,.*"key":"ann/key".*"outcome":"ok"`,
			`"user":"bob",.*"kind":"login",.*"passed":true,"outcome":"ok"`,
			`Z","address".*"kind":"read",.*"passed":true,.*"key":"ann/key".*"outcome":"denied"`,
		} {
			if !regexp.MustCompile(want).MatchString(lines) || strings.Contains(lines, "secret") {
				return fmt.Errorf("want %s and no value in:\n%s", want, lines)
			}
		}
		return nil
	})
}

// TestBackupWhileFollowing: `kontiki backup` with a password works at a member that passes its clients through.
func TestBackupWhileFollowing(t *testing.T) {
	t.Parallel()
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		m := newMigration(t, kind, 1, true)
		m.start()
		words := slices.Concat([]string{"backup", t.TempDir(), "--keep=1", "--endpoints", list(m.target)}, m.flags)
		if output, err := exec.CommandContext(m.ctx, member.Subject(t).Binary, words...).CombinedOutput(); err != nil {
			t.Errorf("backup of %s: %v\n%s", kind.Name, err, output)
		}
	}
}

// TestExplainWhileFollowing: a member with the status of its source is not taken for its own missing peer.
func TestExplainWhileFollowing(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, true)
	m.start()
	words := slices.Concat([]string{"explain", "--endpoints", list(m.target)}, m.flags)
	output, err := exec.CommandContext(m.ctx, member.Subject(t).Binary, words...).CombinedOutput()
	if err != nil || strings.Contains(string(output), "no connection") {
		t.Errorf("%v\n%s", err, output)
	}
}

// TestStatusOfWrongEndpoints: an endpoint that nothing listens on is a fault, and `status` does not wait for it.
func TestStatusOfWrongEndpoints(t *testing.T) {
	t.Parallel()
	m, wrong := newMigration(t, member.Newest(t), 1, false), member.FreeAddress(t)
	for endpoints, want := range map[string]string{
		list(m.target) + "," + wrong: "cannot use " + wrong,
		wrong + "," + list(m.target): "cannot use " + wrong,
		wrong:                        "cannot reach the new cluster",
	} {
		words := []string{"migrate", "status", "--from", list(m.source), "--endpoints", endpoints}
		output, err := exec.CommandContext(m.ctx, member.Subject(t).Binary, words...).CombinedOutput()
		if err == nil || !strings.Contains(string(output), want) || strings.Contains(string(output), "will retry") {
			t.Errorf("%s: %v\n%s", endpoints, err, output)
		}
	}
}

// TestExplainWithHungSource: calls that wait for the source are not blamed on a new member.
func TestExplainWithHungSource(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, false)
	m.start()
	target := m.connect(m.target, "")
	member.Must(target.Put(m.ctx, "key", ""))
	m.source[0].Signal(syscall.SIGSTOP)
	defer m.source[0].Signal(syscall.SIGCONT)
	ctx, cancel := context.WithTimeout(m.ctx, time.Second)
	defer cancel()
	if _, err := target.Put(ctx, "key", ""); err == nil {
		t.Fatal("a hung source has taken a put")
	}
	member.Await(t, func() error {
		if text := page(m.target[0], "/debug/stalls?seconds=60"); !strings.Contains(text, `"class":"local"`) {
			return fmt.Errorf("the put is not recorded as one that needs no other member: %s", text)
		}
		return nil
	})
	output, _ := exec.CommandContext(m.ctx, member.Subject(t).Binary, "explain", "--endpoints", list(m.target)).CombinedOutput()
	if !strings.Contains(string(output), "kontiki migrate status") {
		t.Errorf("explain does not point to the source:\n%s", output)
	}
}

// TestMembersWhileFollowing: a token of the source lists the new members, as auto-sync does. An invalid token lists nothing.
func TestMembersWhileFollowing(t *testing.T) {
	t.Parallel()
	for _, kind := range []member.Kind{member.Newest(t), member.Subject(t)} {
		m := newMigration(t, kind, 1, true)
		m.start()
		certified := m.dial(clientv3.Config{Endpoints: urls(m.target), TLS: m.certified("ann")})
		want := member.Must(certified.MemberList(m.ctx)).Members
		for _, options := range [][]clientv3.OpOption{nil, {clientv3.WithSerializable()}} {
			got, err := m.connect(m.target, "bob").MemberList(m.ctx, options...)
			if err != nil || fmt.Sprint(got.Members) != fmt.Sprint(want) {
				t.Errorf("source %s: got %v, %v; want %v", kind.Name, got, err, want)
			}
		}
		_, err := certified.MemberList(metadata.AppendToOutgoingContext(m.ctx, "token", "invalid.1"))
		m.expect("a list with an invalid token", err, rpctypes.ErrInvalidAuthToken)
	}
}

// TestShortStreams: streams that come and go through a new member are not taken for clients of the source.
func TestShortStreams(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, false)
	m.start()
	client := m.connect(m.target, "")
	ctx, cancel := context.WithCancel(m.ctx)
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel()
	lease := member.Must(client.Grant(ctx, leaseTTL)).ID
	for range 4 {
		workers.Go(func() {
			for ctx.Err() == nil {
				_, _ = client.KeepAliveOnce(ctx, lease)
			}
		})
	}
	for range 5 {
		if output, _ := m.spawn("finish").wait(); strings.Contains(output, "have not moved") || !strings.Contains(output, "Add --yes") {
			t.Fatal(output)
		}
	}
}

// TestPassedBurstWaits: requests for the source wait if they exceed the memory of their connection, which is at most 64 MiB.
func TestPassedBurstWaits(t *testing.T) {
	t.Parallel()
	m := newMigration(t, member.Newest(t), 1, false)
	m.start()
	client, key := m.connect(m.target, ""), strings.Repeat("k", 1_000_000)
	var calls sync.WaitGroup
	for range 160 {
		calls.Go(func() {
			if _, err := client.Get(m.ctx, key, clientv3.WithSerializable()); err != nil {
				t.Error(err)
			}
		})
	}
	calls.Wait()
}
