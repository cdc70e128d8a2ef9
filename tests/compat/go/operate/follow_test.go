package operate

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"kontiki/tests/member"
)

// background is a program that runs beside a test, with an empty environment.
type background struct {
	cmd *exec.Cmd
	log string
}

func inBackground(t *testing.T, program string, arguments ...string) *background {
	t.Helper()
	directory := t.TempDir()
	b := &background{exec.Command(program, arguments...), filepath.Join(directory, "log")}
	file := member.Must(os.Create(b.log))
	defer file.Close()
	b.cmd.Dir, b.cmd.Env = directory, []string{"HOME=" + directory, "TMPDIR=" + directory}
	b.cmd.Stdout, b.cmd.Stderr = file, file
	b.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	member.Must(0, b.cmd.Start())
	t.Cleanup(func() {
		b.kill()
		if t.Failed() {
			text := b.text()
			t.Logf("%s %v:\n%s", program, arguments, text[max(0, len(text)-8000):])
		}
	})
	return b
}

func (b *background) kill() {
	_ = b.cmd.Process.Kill()
	_ = b.cmd.Wait()
}

// stop ends a program that must exit with 0 after SIGTERM.
func (b *background) stop() {
	member.Must(0, b.cmd.Process.Signal(syscall.SIGTERM))
	member.Must(0, b.cmd.Wait())
}

func (b *background) text() string { return string(member.Must(os.ReadFile(b.log))) }

func (b *background) await(t *testing.T, text string) {
	t.Helper()
	member.Await(t, func() error {
		if !strings.Contains(b.text(), text) {
			return fmt.Errorf("the log has no %q", text)
		}
		return nil
	})
}

// awaitRestorable waits until the follower with this metrics address has stored a revision.
func awaitRestorable(t *testing.T, metrics string, revision int64) {
	t.Helper()
	member.Await(t, func() error {
		if found := scrape("http://" + metrics).values[`kontiki_backup_revision{shard="0"}`]; int64(found) < revision {
			return fmt.Errorf("the archive has revision %v of %d", found, revision)
		}
		return nil
	})
}

// printsAlone is like prints, with an empty environment: no proxy or AWS profile of the user applies.
func printsAlone(t *testing.T, want, program string, arguments ...string) {
	t.Helper()
	prints(t, want, "env", append([]string{"-i", "TMPDIR=" + t.TempDir(), program}, arguments...)...)
}

// restoredFrom starts a member whose directory the program has restored.
func restoredFrom(t *testing.T, kind member.Kind, program string, arguments ...string) *member.Member {
	t.Helper()
	return member.Start(t, kind, member.Options{Prepare: func(directory string, cluster []string) {
		printsAlone(t, "", program, append(append(arguments, "--data-dir", directory), cluster...)...)
	}})
}

func allKeys(t *testing.T, client *clientv3.Client) *clientv3.GetResponse {
	return member.Must(client.Get(t.Context(), "", clientv3.WithPrefix()))
}

func sameState(t *testing.T, got, want *clientv3.GetResponse) {
	t.Helper()
	if got.Header.Revision != want.Header.Revision || len(got.Kvs) != len(want.Kvs) {
		t.Fatalf("%d keys at revision %d, want %d at %d", len(got.Kvs), got.Header.Revision, len(want.Kvs), want.Header.Revision)
	}
	for i, kv := range want.Kvs {
		if !proto.Equal(got.Kvs[i], kv) {
			t.Fatalf("key %d is %.200v, want %.200v", i, got.Kvs[i], kv)
		}
	}
}

// TestFollowEtcd: an etcd with TLS and authentication is followed across its restart. A point equals its state at that
// revision, in Kontiki and in etcd.
func TestFollowEtcd(t *testing.T) {
	t.Parallel()
	for _, kind := range []member.Kind{member.Newest(t), member.Older(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			kontiki, ca := member.Subject(t).Binary, member.NewAuthority(t)
			own := ca.Issue("", "127.0.0.1")
			source := member.Start(t, kind, member.Options{Secure: true, Flags: ca.Flags("", own)})
			login := func(m *member.Member) *clientv3.Client {
				client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Username: "root", Password: "secret", Logger: zap.NewNop()}))
				t.Cleanup(func() { _ = client.Close() })
				return client
			}
			client, ctx := connect(t, source)
			member.Must(client.Put(ctx, "old", "1"))
			member.Must(client.UserAdd(ctx, "root", "secret"))
			member.Must(client.UserGrantRole(ctx, "root", "root"))
			member.Must(client.AuthEnable(ctx))
			client = login(source)

			archive, metrics := filepath.Join(t.TempDir(), "archive"), member.FreeAddress(t)
			follow := []string{"backup", "--follow", archive, "--segment-interval=50ms", "--command-timeout=60s",
				"--endpoints", source.SecureAddress, "--cacert", ca.CertFile, "--cert", own.CertFile, "--key", own.KeyFile}
			inBackground(t, kontiki, append(follow, "--user=root:wrong")...).await(t, "Error: cannot take a snapshot: etcdserver: authentication failed")
			follower := inBackground(t, kontiki, append(follow, "--user=root:secret", "--listen-metrics", metrics)...)
			follower.await(t, "saved a snapshot")

			lease := member.Must(client.Grant(ctx, 4000)).ID
			member.Must(client.Txn(ctx).Then(clientv3.OpPut("z", "1", clientv3.WithLease(lease)), clientv3.OpDelete("old"), clientv3.OpPut("a", "")).Commit())
			for i := range 4 {
				member.Must(client.Put(ctx, fmt.Sprint("big/", i, strings.Repeat("k", 800_000)), "v"))
			}
			// The deletion is larger than a response, so it arrives in fragments.
			awaitRestorable(t, metrics, member.Must(client.Delete(ctx, "big/", clientv3.WithPrefix())).Header.Revision)
			source.Kill(t)
			source.Restart(t)
			client = login(source)
			member.Must(client.Txn(ctx).Then(clientv3.OpPut("a", "2"), clientv3.OpPut("old", "again")).Commit())
			want := allKeys(t, client)
			awaitRestorable(t, metrics, member.Must(client.Delete(ctx, "", clientv3.WithPrefix())).Header.Revision)
			if log := follower.text(); strings.Count(log, "starting timeline") != 1 || strings.Count(log, "saved a snapshot") != 1 {
				t.Fatal("the restart has ended the timeline, or has caused a snapshot")
			}
			member.Must(client.RoleAdd(ctx, "reader"))
			follower.await(t, fmt.Sprint("saved a snapshot at revision ", want.Header.Revision+1))
			member.Must(client.UserChangePassword(ctx, "root", "other"))
			follower.await(t, "Start the backup process with the current credentials")

			saved := filepath.Join(t.TempDir(), "saved")
			prints(t, "saved the point", kontiki, "restore", archive, "--save", saved, "--to-revision", fmt.Sprint(want.Header.Revision))
			for _, restored := range []*member.Member{
				restoredFrom(t, member.Subject(t), kontiki, "restore", saved),
				restoredFrom(t, member.Newest(t), member.Etcdutl(t), "snapshot", "restore", filepath.Join(saved, "shard-0.db")),
			} {
				client := login(restored)
				sameState(t, allKeys(t, client), want)
				if found := member.Must(client.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())); found.GrantedTTL != 4000 || len(found.Keys) != 1 {
					t.Errorf("the lease is %+v", found)
				}
			}
		})
	}
}

// TestFollowReplacedCertificates: the source and the follower get certificates of a new CA. The timeline continues.
func TestFollowReplacedCertificates(t *testing.T) {
	t.Parallel()
	kind, ca, next := member.Subject(t), member.NewAuthority(t), member.NewAuthority(t)
	own, renewed := ca.Issue("", "127.0.0.1"), next.Issue("", "127.0.0.1")
	source, metrics := member.Start(t, kind, member.Options{Secure: true, Flags: ca.Flags("", own)}), member.FreeAddress(t)
	follower := inBackground(t, kind.Binary, "backup", "--follow", t.TempDir(), "--segment-interval=50ms", "--listen-metrics", metrics,
		"--command-timeout=2s", "--endpoints", source.SecureAddress, "--cacert", ca.CertFile, "--cert", own.CertFile, "--key", own.KeyFile)
	follower.await(t, "saved a snapshot")
	source.Kill(t)
	for from, to := range map[string]string{next.CertFile: ca.CertFile, renewed.CertFile: own.CertFile, renewed.KeyFile: own.KeyFile} {
		member.Must(0, os.Rename(from, to))
	}
	source.Restart(t)
	client, ctx := connect(t, source)
	awaitRestorable(t, metrics, member.Must(client.Put(ctx, "k", "v")).Header.Revision)
	if strings.Count(follower.text(), "starting timeline") != 1 {
		t.Error("the new certificates have ended the timeline")
	}
}
