//go:build hosts

package hosts

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

const (
	rootFile       = "root.pem"
	strangerFile   = "clients/stranger.pem"
	gatewayAddress = "127.0.0.1:23790"
	callTimeout    = 15 * time.Second
)

// withClient connects with a certificate as it is now. The client host stands for its gateway.
func (l *life) withClient(file string, use func(context.Context, *clientv3.Client) error, hosts ...*host) error {
	ctx, cancel := context.WithTimeout(l.t.Context(), callTimeout)
	defer cancel()
	config := clientv3.Config{Endpoints: endpoints(hosts), TLS: l.credentials(file), Logger: zap.NewNop()}
	if hosts[0] == l.app {
		config.Endpoints = []string{"https://" + gatewayAddress}
		config.DialOptions = []grpc.DialOption{grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) {
			return net.Dial("unix", l.appSocket)
		})}
	}
	client := member.Must(clientv3.New(config))
	defer client.Close()
	return use(ctx, client)
}

func (l *life) status(h *host) (status *clientv3.StatusResponse) {
	member.Await(l.t, func() error {
		return l.withClient(rootFile, func(ctx context.Context, client *clientv3.Client) (err error) {
			status, err = client.Status(ctx, client.Endpoints()[0])
			return err
		}, h)
	})
	return status
}

// compare waits until a member serves, and returns its difference from a state.
func (l *life) compare(h *host, want *model.State) (mismatch error) {
	member.Await(l.t, func() error {
		err := l.withClient(rootFile, func(_ context.Context, root *clientv3.Client) error {
			return l.withClient(strangerFile, func(ctx context.Context, stranger *clientv3.Client) error {
				return model.Observer{Context: ctx, Root: root, Anonymous: stranger, Want: want, IsDeployed: true}.CompareAll()
			}, h)
		}, h)
		if err == nil || errors.As(err, new(model.Mismatch)) {
			mismatch = err
			return nil
		}
		return fmt.Errorf("%s does not serve: %w", h.name, err)
	})
	return mismatch
}

func (l *life) checkData(hosts []*host) {
	for _, h := range hosts {
		if err := l.compare(h, l.State); err != nil {
			l.t.Errorf("%s does not have the state of the model: %v", h.name, err)
		}
		l.data[h] = l.State
	}
}

func (l *life) checkApplication() {
	if err := l.compare(l.app, l.State); err != nil {
		l.t.Fatalf("the gateway does not lead to the state of the model: %v", err)
	}
}

// checkRevoked expects that a member rejects the certificates of replaced CAs.
func (l *life) checkRevoked(h *host) {
	for _, old := range l.revoked {
		config := l.credentials(rootFile)
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &old, nil }
		client := http.Client{Transport: &http.Transport{TLSClientConfig: config}, Timeout: callTimeout}
		if _, err := client.Get(h.clientURL() + "/version"); err == nil {
			l.t.Fatalf("%s accepts a certificate of a replaced CA", h.name)
		}
	}
}

// perform sends an operation to a member of this majority, until it has taken effect.
func (l *life) perform(hosts []*host, op model.Operation) {
	h, after := model.OneOf(l.Random, hosts...), l.State.With(op.Apply)
	member.Await(l.t, func() error {
		err := l.withClient(rootFile, op.Send, h)
		l.t.Logf("%s at %s: %v", op.Text, h.name, err)
		if err == nil {
			return nil
		}
		if !model.IsTransient(err) {
			l.t.FailNow()
		}
		// The restarts end the call, so that it cannot take effect after the comparison.
		for _, each := range hosts {
			each.run("systemctl restart kontiki")
		}
		if l.compare(h, l.State) == nil {
			return err
		}
		return nil
	})
	l.State = after
}

// deployUnderWrites adds keys during a command, directly or through the gateway. Each write is repeated until it is acknowledged.
func (l *life) deployUnderWrites(flags ...string) {
	l.t.Helper()
	hosts, prefix := where(l.hosts, func(h *host) bool { return l.data[h] != nil }), l.NextSerial()
	if l.OneIn(2) {
		hosts = []*host{l.app}
	}
	next := func() model.Operation { return model.Create(fmt.Sprint("during/", prefix, "/", l.State.Revision)) }
	send := func() error {
		op := next()
		err := l.withClient(rootFile, op.Send, hosts...)
		if err == nil {
			l.State = l.State.With(op.Apply)
		}
		return err
	}
	func() {
		var writer sync.WaitGroup
		defer writer.Wait()
		writing, stop := context.WithCancel(l.t.Context())
		defer stop()
		writer.Go(func() {
			for pace := time.Tick(time.Second); writing.Err() == nil; <-pace {
				_ = send()
			}
		})
		l.deploy(flags...)
	}()
	member.Await(l.t, send)
}

// keepBusy grants many leases at a member right after a fault. They fill its log, and may commit at any time, since the
// model ignores short leases.
func (l *life) keepBusy(h *host, fault func()) (stop func()) {
	client := l.connect(h)
	member.Await(l.t, func() error { return model.ErrorOf(client.Get(l.t.Context(), "absent")) })
	fault()
	for range 100 {
		go func() { _, _ = client.Grant(l.t.Context(), 5) }()
	}
	return func() { _ = client.Close() }
}
