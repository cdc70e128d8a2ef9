package life

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

const (
	// etcdRequestBytesMax lets an etcd store values that Kontiki does not accept from a client.
	etcdRequestBytesMax = 32 << 20
)

// node is a member, which may be stopped.
type node struct {
	kind                                member.Kind
	name, directory, clientURL, peerURL string
	// founders is its --initial-cluster.
	founders string
	// flags are added at each start.
	flags []string
	*process
}

type cluster []*node

// newNode returns the only member of a new cluster, without a directory yet.
func (l *life) newNode(kind member.Kind) *node {
	n := &node{kind: kind, directory: l.newPath("member"), clientURL: "http://" + l.newAddress(), peerURL: "http://" + l.newAddress()}
	n.name = filepath.Base(n.directory)
	n.founders = cluster{n}.founders()
	return n
}

func (l *life) newAddress() string {
	_, port, _ := net.SplitHostPort(member.FreeAddress(l.t))
	return net.JoinHostPort(l.host, port)
}

// successor returns a lone member with the URLs of n and a new directory. If n has founded its cluster alone, both have
// the same ids.
func (l *life) successor(n *node, kind member.Kind) *node {
	return &node{kind: kind, name: n.name, directory: l.newPath("member"), clientURL: n.clientURL, peerURL: n.peerURL, founders: cluster{n}.founders()}
}

// identity returns the flags that a start and a restore share.
func (n *node) identity() []string {
	return []string{"--data-dir", n.directory, "--name", n.name, "--initial-advertise-peer-urls", n.peerURL, "--initial-cluster", n.founders}
}

func (n *node) isReady() bool { return strings.Contains(n.output(), member.ReadyLine) }

func (c cluster) urls() string { return c.join(func(n *node) string { return n.clientURL }) }

func (c cluster) founders() string {
	return c.join(func(n *node) string { return n.name + "=" + n.peerURL })
}

func (c cluster) join(text func(*node) string) string {
	var texts []string
	for _, n := range c {
		texts = append(texts, text(n))
	}
	return strings.Join(texts, ",")
}

func (c cluster) without(n *node) cluster {
	return slices.DeleteFunc(slices.Clone(c), func(other *node) bool { return other == n })
}

// launch starts the processes of members, and does not wait.
func (l *life) launch(nodes ...*node) {
	for _, n := range nodes {
		own := []string{"--cores=1", "--heartbeat-interval=100", "--election-timeout=500", "--wal-write=written"}
		if n.kind == l.etcd {
			own = []string{"--heartbeat-interval=20", "--election-timeout=100", fmt.Sprint("--max-request-bytes=", etcdRequestBytesMax)}
		}
		l.note("start %s on %s at %s %s", n.kind.Name, n.directory, n.clientURL, strings.Join(n.flags, " "))
		n.process = l.spawn(n.kind.Binary, slices.Concat(n.identity(), own, n.flags, []string{
			"--listen-client-urls", n.clientURL, "--advertise-client-urls", n.clientURL, "--listen-peer-urls", n.peerURL, "--bcrypt-cost=4",
		})...)
	}
}

// start launches members, and waits until they accept clients.
func (l *life) start(nodes ...*node) {
	l.launch(nodes...)
	for _, n := range nodes {
		if !l.becomesReady(n) {
			l.fail("a member has exited without a fault: %v", n.process)
		}
	}
}

// becomesReady returns false if the member exits with an error instead.
func (l *life) becomesReady(n *node) bool {
	l.awaitSuccess(func() error {
		if n.isReady() || n.hasExited() {
			return nil
		}
		return fmt.Errorf("a member neither serves nor exits: %v", n.process)
	})
	return !l.hasFailed(n)
}

// hasFailed returns whether a member has exited with an error.
func (l *life) hasFailed(n *node) bool {
	if n.hasExited() && l.succeeded(n.process) {
		l.fail("a member has exited with 0 by itself: %v", n.process)
	}
	return n.hasExited()
}

// stop ends members with SIGTERM.
func (l *life) stop(nodes ...*node) {
	for _, n := range nodes {
		l.note("stop %s", n.directory)
		if n.kind == l.kontiki {
			l.terminate(n.process)
			continue
		}
		// etcd ends itself with the signal.
		_ = n.cmd.Process.Signal(syscall.SIGTERM)
		l.awaitExit(n.process)
	}
}

func (l *life) kill(nodes ...*node) {
	for _, n := range nodes {
		if n.process != nil && !n.hasExited() {
			l.note("kill %s", n.directory)
			n.process.kill()
		}
	}
}

// discard kills members, and removes their directories.
func (l *life) discard(nodes ...*node) {
	l.kill(nodes...)
	for _, n := range nodes {
		member.Must(0, os.RemoveAll(n.directory))
	}
}

// replaceCluster kills the serving cluster, and lets another one take its place.
func (l *life) replaceCluster(c cluster, s *model.State) {
	l.kill(l.cluster...)
	l.discard(l.retired...)
	l.retired, l.cluster, l.State = l.cluster, c, s
}

// withClient connects as root. The context ends when the member exits.
func (n *node) withClient(use func(context.Context, *clientv3.Client) error, options ...grpc.DialOption) error {
	return n.withClientOf("root", use, options...)
}

// withClientOf connects anonymously if the user is empty.
func (n *node) withClientOf(user string, use func(context.Context, *clientv3.Client) error, options ...grpc.DialOption) error {
	ctx, cancel := context.WithTimeout(n.running, waitTimeout)
	defer cancel()
	config := clientv3.Config{Endpoints: []string{n.clientURL}, Context: ctx, Logger: zap.NewNop(), DialOptions: options,
		MaxCallSendMsgSize: etcdRequestBytesMax, MaxUnaryRetries: 2}
	if user != "" {
		config.Username, config.Password = user, model.RootPassword
	}
	client, err := clientv3.New(config)
	if err != nil {
		return err
	}
	defer client.Close()
	return use(ctx, client)
}

func (l *life) clusterID(c cluster) (id uint64) {
	l.awaitSuccess(func() error {
		return c[0].withClient(func(ctx context.Context, client *clientv3.Client) error {
			list, err := client.MemberList(ctx)
			if err == nil {
				id = list.Header.ClusterId
			}
			return err
		})
	})
	return id
}

// check expects that all members have the same one of these states, and returns it.
func (l *life) check(c cluster, states ...*model.State) *model.State {
	for _, n := range c {
		found := l.servedState(n, states...)
		if found == nil {
			l.fail("a member has exited without a fault: %v", n.process)
		}
		states = []*model.State{found}
	}
	return states[0]
}

// servedState expects that a member has one of these states, and returns it. Returns nil if the member exits with an error.
func (l *life) servedState(n *node, states ...*model.State) *model.State {
	if !l.becomesReady(n) {
		return nil
	}
	var mismatches []error
	for _, want := range states {
		err := l.await(func() error {
			err := n.compare(want)
			if err == nil || n.hasExited() && !errors.As(err, new(model.Mismatch)) {
				return nil
			}
			return fmt.Errorf("%s: %w", n.directory, err)
		})
		switch {
		case err != nil:
			mismatches = append(mismatches, err)
		case l.hasFailed(n):
			return nil
		default:
			return want
		}
	}
	l.fail("a member does not have the state of the model:\n%v\n%v", errors.Join(mismatches...), n.process)
	return nil
}

func (n *node) compare(want *model.State) error {
	return n.withClient(func(_ context.Context, root *clientv3.Client) error {
		return n.withClientOf("", func(ctx context.Context, anonymous *clientv3.Client) error {
			return model.Observer{Context: ctx, Root: root, Anonymous: anonymous, Want: want}.CompareAll()
		})
	})
}
