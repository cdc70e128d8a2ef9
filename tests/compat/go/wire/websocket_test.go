package wire

import (
	"encoding/json"
	"io"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"golang.org/x/net/websocket"

	"kontiki/tests/member"
)

// socket is a WebSocket to the gateway.
type socket struct {
	*websocket.Conn
	t *testing.T
}

func openSocket(t *testing.T, m *member.Member, path string, change func(*websocket.Config)) socket {
	t.Helper()
	config := member.Must(websocket.NewConfig("ws://"+m.Address+path, m.URL()))
	if change != nil {
		change(config)
	}
	connection, err := websocket.DialConfig(config)
	if err != nil {
		t.Fatalf("%s: %v", m.Kind.Name, err)
	}
	t.Cleanup(func() { _ = connection.Close() })
	member.Must(0, connection.SetDeadline(time.Now().Add(time.Minute)))
	return socket{connection, t}
}

// ask sends a message unless it is empty, and returns the next response. That must contain a text.
func (s socket) ask(message, want string) (parsed any) {
	s.t.Helper()
	if message != "" {
		member.Must(0, websocket.Message.Send(s.Conn, message))
	}
	var text string
	if err := websocket.Message.Receive(s.Conn, &text); err != nil || !strings.Contains(text, want) {
		s.t.Fatalf("got %.300s (%v), want %.100s", text, err, want)
	}
	member.Must(0, json.Unmarshal([]byte(text), &parsed))
	return parsed
}

const watchA = `{"create_request":{"key":"YQ=="}}`

// converse watches and renews a lease, first without and then with authentication. It returns all responses.
func converse(t *testing.T, m *member.Member) []any {
	connection, ctx := connect(t, m), t.Context()
	watch, renewals := openSocket(t, m, "/v3/watch", nil), openSocket(t, m, "/v3beta/lease/keepalive", nil)
	seen := []any{watch.ask(watchA, `"created"`)}
	member.Must(pb.NewKVClient(connection).Put(ctx, &pb.PutRequest{Key: b("a"), Value: b(strings.Repeat("val", 400_000))}))
	member.Must(pb.NewLeaseClient(connection).LeaseGrant(ctx, &pb.LeaseGrantRequest{ID: 7, TTL: 600}))
	seen = append(seen,
		watch.ask("", strings.Repeat("dmFs", 400_000)),
		watch.ask(`{"create_request":{"key":"`+strings.Repeat("a2V5", 100_000)+`"}}`, `"watch_id":"1"`),
		watch.ask(`{"cancel_request":{"watch_id":1}} {"cancel_request":{}}`, `"canceled"`),
		watch.ask("", `"canceled"`),
		renewals.ask(`{"ID":7}`, `"TTL":"600"`),
		renewals.ask(`{"ID":8}`, `"ID":"8"`),
		openSocket(t, m, "/v3/nothing", nil).ask("", "Not Found"))

	auth := pb.NewAuthClient(connection)
	member.Must(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: "root", Password: "r"}))
	member.Must(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}))
	member.Must(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	token := member.Must(auth.Authenticate(ctx, &pb.AuthenticateRequest{Name: "root", Password: "r"})).Token
	for _, login := range []func(*websocket.Config){
		func(config *websocket.Config) { config.Protocol = []string{"Bearer", token} },
		func(config *websocket.Config) { config.Header.Set("Cookie", "other=1; token="+token) },
	} {
		seen = append(seen, openSocket(t, m, "/v3/watch", login).ask(watchA, `"created":true}`))
	}
	return append(seen, openSocket(t, m, "/v3/watch", nil).ask(watchA, `"canceled"`))
}

// TestWebSocket: streams over a WebSocket have etcd's messages, and take a token as etcd does.
func TestWebSocket(t *testing.T) {
	t.Parallel()
	members := member.Group(t, member.Options{}, member.Newest(t), member.Subject(t))
	theirs, ours := converse(t, members[0]), converse(t, members[1])
	for i := range theirs {
		if !reflect.DeepEqual(theirs[i], ours[i]) {
			t.Errorf("response %d: etcd %.300v, kontiki %.300v", i, theirs[i], ours[i])
		}
	}
}

// TestWebSocketOfOtherCalls: a call with one request takes the first message, and ends its WebSocket with the last response.
func TestWebSocketOfOtherCalls(t *testing.T) {
	t.Parallel()
	m := member.Start(t, member.Subject(t), member.Options{})
	once := func(path, message, want string) {
		t.Helper()
		s := openSocket(t, m, "/v3/"+path, nil)
		s.ask(message, want)
		if err := websocket.Message.Receive(s.Conn, new(string)); err != io.EOF {
			t.Errorf("%s: %v after the last response", path, err)
		}
	}
	once("lease/grant", `{"ID":7,"TTL":600}`, `"TTL":"600"`)
	once("election/campaign", `{"name":"ZQ==","lease":7,"value":"dg=="}`, `"leader"`)
	once("kv/put", `{}`, "key is not provided")
	once("watch", `{"create_request":`, `{"error":{"code":3`)
	observer := openSocket(t, m, "/v3/election/observe", nil)
	observer.ask(`{"name":"ZQ=="}`, `"value":"dg=="`)
	once("election/campaign", `{"name":"ZQ==","lease":7,"value":"dw=="}`, `"leader"`)
	observer.ask("", `"value":"dw=="`)
	watch := openSocket(t, m, "/v3/watch", nil)
	watch.ask(watchA, `"created"`)
	m.Stop(t)
	watch.ask("", "server stopped")
}

// TestDebugVars: the variables that kontiki has are those of etcd.
func TestDebugVars(t *testing.T) {
	t.Parallel()
	type variables struct {
		Limit uint64 `json:"file_descriptor_limit"`
		Raft  struct {
			ID, Lead, RaftState   string
			Term, Commit, Applied uint64
		} `json:"raft.status"`
	}
	var found [2]variables
	for i, m := range member.Group(t, member.Options{}, member.Newest(t), member.Subject(t)) {
		response := member.Must(http.Get(m.URL() + "/debug/vars"))
		defer response.Body.Close()
		if err := json.NewDecoder(response.Body).Decode(&found[i]); err != nil || found[i].Limit == 0 || found[i].Raft.Applied == 0 {
			t.Fatalf("%s: %+v, %v", m.Kind.Name, found[i], err)
		}
	}
	if theirs, ours := found[0].Raft, found[1].Raft; theirs.ID != ours.ID || theirs.Lead != ours.Lead || theirs.RaftState != ours.RaftState {
		t.Errorf("etcd %+v, kontiki %+v", theirs, ours)
	}
}
