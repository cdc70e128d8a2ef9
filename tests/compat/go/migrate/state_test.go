package migrate

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/member"
)

// TestSameState: history, leases and users equal the source's, although the source compacted past a killed `start`.
func TestSameState(t *testing.T) {
	t.Parallel()
	for _, kind := range []member.Kind{member.Older(t), member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			m := newMigration(t, kind, 1, true)
			source := m.connect(m.source, "root")
			compact := func(revision int64) { member.Must(source.Compact(m.ctx, revision, clientv3.WithCompactPhysical())) }
			// checkCopy waits until the new cluster has the source's revisions, and compares them.
			checkCopy := func(compacted, revision int64) {
				t.Helper()
				m.awaitStatus("following", func(s status) bool {
					return s.Revision == revision && s.CompactRevision == compacted && s.SourceRevision != nil && *s.SourceRevision == revision && s.Lag == 0 &&
						len(s.Faults) == 0
				})
				m.same(m.history(m.connect(m.target, "root", local), compacted, revision), m.history(source, compacted, revision))
			}

			deletion, revision := m.change(source, "1")
			compact(deletion)
			start := m.start()
			checkCopy(deletion, revision)

			deletion, revision = m.change(source, "2")
			m.awaitRevision(revision)
			compact(deletion)
			checkCopy(deletion, revision)

			start.kill()
			member.Must(source.Delete(m.ctx, "kept/1"))
			m.change(source, "3")
			deletion, _ = m.change(source, "4")
			compact(deletion + 1)
			start = m.start()
			_, revision = m.change(source, "5")
			checkCopy(deletion+1, revision)

			member.Must(source.Grant(m.ctx, 7000))
			member.Must(source.UserChangePassword(m.ctx, "ann", "changed"))
			member.Must(source.UserDelete(m.ctx, "bob"))
			member.Must(source.UserAdd(m.ctx, "eve", "eve"))
			member.Must(source.UserGrantRole(m.ctx, "eve", "bob"))
			member.Must(source.RoleGrantPermission(m.ctx, "ann", "more", "", clientv3.PermissionType(clientv3.PermRead)))
			want := append(m.history(source, deletion+1, revision), m.leasesAndUsers(source)...)
			m.succeeds(m.spawn("finish", "--yes"))
			m.succeeds(start)
			m.source[0].Kill(t)
			for _, restart := range []bool{false, true} {
				if restart {
					m.target[0].Kill(t)
					m.target[0].Restart(t)
				}
				target := m.connect(m.target, "root")
				m.same(append(m.history(target, deletion+1, revision), m.leasesAndUsers(target)...), want)
				for login, want := range map[[2]string]error{
					{"ann", "changed"}: nil, {"eve", "eve"}: nil, {"ann", "ann"}: rpctypes.ErrAuthFailed, {"bob", "bob"}: rpctypes.ErrAuthFailed,
				} {
					m.expect(fmt.Sprint("login ", login), errorOf(target.Authenticate(m.ctx, login[0], login[1])), want)
				}
			}
			if got := member.Must(m.connect(m.target, "eve").Put(m.ctx, "bob", "")).Header.Revision; got != revision+1 {
				t.Errorf("the first write has revision %d, want %d", got, revision+1)
			}
		})
	}
}

// change overwrites, deletes and re-creates keys, and moves them between leases. It returns the revision of a deletion, and the last.
func (m *migration) change(client *clientv3.Client, round string) (deletion, last int64) {
	put := func(key string, options ...clientv3.OpOption) int64 {
		return member.Must(client.Put(m.ctx, key, round, options...)).Header.Revision
	}
	kept, revoked := member.Must(client.Grant(m.ctx, 5000)).ID, member.Must(client.Grant(m.ctx, 6000)).ID
	put("kept/" + round)
	put("overwritten")
	put("again/a")
	put("again/b", clientv3.WithLease(kept))
	deletion = member.Must(client.Delete(m.ctx, "again/", clientv3.WithPrefix())).Header.Revision
	put("again/a")
	put("moved", clientv3.WithLease(kept))
	put("revoked/b", clientv3.WithLease(revoked))
	put("revoked/a", clientv3.WithLease(revoked))
	member.Must(client.Txn(m.ctx).Then(clientv3.OpPut("z", ""), clientv3.OpDelete("again/a"), clientv3.OpPut("leased/"+round, "\x00\xff", clientv3.WithLease(kept))).Commit())
	member.Must(client.Revoke(m.ctx, revoked))
	return deletion, put("again/a")
}

func encode(values ...any) string { return string(member.Must(json.Marshal(values))) }

// history describes the keys at each retained revision, and their hash.
func (m *migration) history(client *clientv3.Client, compacted, last int64) (lines []string) {
	m.t.Helper()
	get := func(revision int64) (*clientv3.GetResponse, error) {
		return client.Get(m.ctx, "", clientv3.WithPrefix(), clientv3.WithRev(revision), clientv3.WithSerializable())
	}
	m.expect("read below the compacted revision", errorOf(get(compacted-1)), rpctypes.ErrCompacted)
	for revision := compacted; revision <= last; revision++ {
		response, err := get(revision)
		m.expect(fmt.Sprint("read at revision ", revision), err, nil)
		lines = append(lines, encode(revision, response.Header.Revision, response.Kvs))
	}
	hash := member.Must(client.HashKV(m.ctx, client.Endpoints()[0], last))
	return append(lines, encode("hash", hash.Hash, hash.CompactRevision))
}

func (m *migration) leasesAndUsers(client *clientv3.Client) (lines []string) {
	for _, lease := range member.Must(client.Leases(m.ctx)).Leases {
		found := member.Must(client.TimeToLive(m.ctx, lease.ID, clientv3.WithAttachedKeys()))
		slices.SortFunc(found.Keys, slices.Compare)
		lines = append(lines, encode("lease", lease.ID, found.GrantedTTL, found.Keys))
	}
	for _, user := range member.Must(client.UserList(m.ctx)).Users {
		lines = append(lines, encode("user", user, member.Must(client.UserGet(m.ctx, user)).Roles))
	}
	for _, role := range member.Must(client.RoleList(m.ctx)).Roles {
		// Only etcd 3.5 reports the stored permissions of root.
		if role != "root" {
			lines = append(lines, encode("role", role, member.Must(client.RoleGet(m.ctx, role)).Perm))
		}
	}
	slices.Sort(lines)
	return append(lines, encode("auth", member.Must(client.AuthStatus(m.ctx)).Enabled))
}

func (m *migration) same(got, want []string) {
	m.t.Helper()
	for i := range max(len(got), len(want)) {
		if i >= len(got) || i >= len(want) || got[i] != want[i] {
			m.t.Fatalf("the new cluster has\n%s\nthe source has\n%s", got[i:min(i+1, len(got))], want[i:min(i+1, len(want))])
		}
	}
}

// TestIdentity: a client has its own rights through a new member, and never those of the member's certificate for root.
func TestIdentity(t *testing.T) {
	t.Parallel()
	for _, kind := range []member.Kind{member.Older(t), member.Newest(t), member.Subject(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			m := newMigration(t, kind, 1, true)
			m.start()
			const all, ann, bob = "put:ann put:bob get:ann get:bob watch:ann watch:bob users", "put:ann get:ann watch:ann", "put:bob get:bob watch:bob"
			for _, c := range []struct {
				certificate, user, atSource, passed string
			}{
				{"", "", "", ""},
				{"", "bob", bob, bob},
				{"unknown", "", "", ""},
				{"bob", "", bob, ""},
				{"ann", "", ann, ann},
				{"root", "", all, all},
				{"root", "bob", bob, bob},
			} {
				for side, want := range map[*member.Member]string{m.source[0]: c.atSource, m.target[0]: c.passed} {
					config := clientv3.Config{Endpoints: []string{"https://" + side.SecureAddress}, TLS: m.certified(c.certificate), Username: c.user, Password: c.user}
					if got := m.rights(m.dial(config)); got != want {
						t.Errorf("%+v at %s: the rights are %q, want %q", c, side.Address, got, want)
					}
				}
			}

			gateway := &http.Client{Transport: &http.Transport{TLSClientConfig: m.certified("")}}
			defer gateway.CloseIdleConnections()
			post := func(path, token, body string) (int, string) {
				request := member.Must(http.NewRequestWithContext(m.ctx, http.MethodPost, list(m.target)+"/v3/"+path, strings.NewReader(body)))
				if token != "" {
					request.Header.Set("Authorization", token)
				}
				response := member.Must(gateway.Do(request))
				defer response.Body.Close()
				var login struct{ Token string }
				_ = json.NewDecoder(response.Body).Decode(&login)
				return response.StatusCode, login.Token
			}
			_, token := post("auth/authenticate", "", `{"name": "bob", "password": "bob"}`)
			for _, c := range []struct {
				token, key string
				want       []int
			}{{token, "bob/gateway", []int{200}}, {token, "ann/gateway", []int{403}}, {"", "bob/anonymous", []int{400, 403}}} {
				code, _ := post("kv/put", c.token, string(member.Must(json.Marshal(map[string][]byte{"key": []byte(c.key)}))))
				if count := member.Must(m.connect(m.source, "root").Get(m.ctx, c.key)).Count; !slices.Contains(c.want, code) || (count == 1) != (code == 200) {
					t.Errorf("gateway put %+v: status %d, and the source has %d such keys", c, code, count)
				}
			}
		})
	}
}

// noRights matches the errors for lack of rights. A member hides its certificate's name behind an invalid token.
var noRights = regexp.MustCompile("permission denied|user name|invalid auth token")

// rights lists the calls that succeed. All others must fail for lack of rights.
func (m *migration) rights(client *clientv3.Client) string {
	ctx, cancel := context.WithCancel(m.ctx)
	defer cancel()
	var allowed []string
	note := func(call string, err error) {
		if err == nil {
			allowed = append(allowed, call)
		} else if !noRights.MatchString(err.Error()) {
			m.t.Errorf("%s: %v", call, err)
		}
	}
	for _, key := range []string{"ann", "bob"} {
		note("put:"+key, errorOf(client.Put(ctx, key, "")))
	}
	for _, key := range []string{"ann", "bob"} {
		note("get:"+key, errorOf(client.Get(ctx, key)))
	}
	for _, key := range []string{"ann", "bob"} {

		response := <-client.Watch(ctx, key, clientv3.WithCreatedNotify())
		note("watch:"+key, response.Err())
	}
	note("users", errorOf(client.UserList(ctx)))
	return strings.Join(allowed, " ")
}
