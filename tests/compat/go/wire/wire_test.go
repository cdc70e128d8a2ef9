// Package wire sends one script of requests to kontiki and to two real etcds, as raw gRPC and HTTP, and compares every
// field of every response, codes, messages, metadata and trailers included.
//
// The script is data: chapters of steps. Each chapter runs on fresh members, so revisions in it are plain numbers.
// Intended differences are rows in rows_test.go. Where the two etcds differ, the newest one is right.
package wire

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"kontiki/tests/member"
)

// requestsMin is the least number of requests in the script: a lost part of it must not go unnoticed.
const requestsMin = 2700

// historyMax bounds the revisions that are read back at the end of a chapter.
const historyMax = 200

// chapter is a part of the script with members of its own.
type chapter struct {
	name string
	// flags are added to the command lines of all servers.
	flags []string
	steps []step
	// restarted are sent after all members were killed and started again.
	restarted []step
	// newest is set for a chapter to which an older etcd responds differently.
	newest bool
	// stuck is set for a chapter that ends without a majority, where no history can be read.
	stuck bool
}

// chapters are the script.
func chapters() []chapter {
	return []chapter{
		{name: "range", steps: rangeSteps()},
		{name: "interval", steps: intervalSteps()},
		{name: "put", steps: putSteps()},
		{name: "delete", steps: deleteSteps()},
		{name: "compare", steps: compareSteps()},
		{name: "txn", steps: txnSteps()},
		{name: "unseen", steps: unseenSteps()},
		{name: "compact", steps: compactSteps()},
		{name: "limits", steps: limitSteps()},
		{name: "small", flags: []string{"--max-txn-ops", "3", "--max-request-bytes", "2048"}, steps: smallSteps()},
		{name: "protocol", steps: protocolSteps()},
		{name: "member", steps: memberSteps()},
		{name: "cluster", steps: clusterSteps()},
		{name: "stuck", steps: stuckSteps(), stuck: true},
		{name: "alarm", steps: alarmSteps()},
		{name: "stream", steps: streamSteps()},
		{name: "watch", steps: watchSteps()},
		{name: "lease", steps: leaseSteps(), restarted: restartedLeaseSteps()},
		{name: "random-lease", steps: randomLeaseSteps(), newest: true},
		{name: "auth", steps: authSteps(), restarted: restartedAuthSteps(), newest: true},
		{name: "gateway", steps: gatewaySteps(), newest: true},
		{name: "lock", steps: lockSteps()},
		{name: "election", steps: electionSteps()},
		{name: "random", steps: randomSteps("random", false)},
		{name: "random-newest", steps: randomSteps("random-newest", true), newest: true},
	}
}

// judge is a real etcd with the differences that kontiki may show from it.
type judge struct {
	kind   member.Kind
	ledger *ledger
	// newest is set for the etcd whose behaviour counts: it decides whether a step is accepted.
	newest bool
}

// TestScript: every response of kontiki agrees with etcd's in every field.
func TestScript(t *testing.T) {
	script := chapters()
	checkIDs(t, script)
	subject := member.Subject(t)
	judges := []judge{{kind: member.Newest(t), ledger: newLedger(slices.Concat(fromBoth, fromNewest), false), newest: true}}
	if strict := member.Same(t, judges[0].kind, subject); strict {
		judges[0].ledger.strict = true
	} else {
		judges = append(judges, judge{kind: member.Older(t), ledger: newLedger(slices.Concat(fromBoth, fromOlder), false)})
	}
	t.Run("chapters", func(t *testing.T) {
		for _, part := range script {
			t.Run(part.name, func(t *testing.T) {
				t.Parallel()
				runChapter(t, part, judges, subject)
			})
		}
	})
	// A part of the script, chosen with -run, does not need all rows.
	selected := flag.Lookup("test.run").Value.String()
	whole := selected == "" || selected == "TestScript"
	for _, one := range judges {
		if whole && !t.Failed() {
			for _, row := range one.ledger.unused() {
				t.Errorf("%s: %s", one.kind.Name, row)
			}
		}
		if whole && one.ledger.compared < requestsMin {
			t.Errorf("%s: compared %d responses, the script must have at least %d", one.kind.Name, one.ledger.compared, requestsMin)
		}
		summary := fmt.Sprintf("script beside %s: %d responses compared, %d fields agree, %d intended differences",
			one.kind.Name, one.ledger.compared, one.ledger.fields, len(one.ledger.rows))
		t.Log(summary)
		fmt.Println(summary)
	}
}

// runChapter sends one chapter to fresh members.
func runChapter(t *testing.T, part chapter, judges []judge, subject member.Kind) {
	if part.newest {
		judges = judges[:1]
	}
	kinds := []member.Kind{subject}
	for _, one := range judges {
		kinds = append(kinds, one.kind)
	}
	var servers []*server
	for _, m := range member.Group(t, member.Options{Flags: part.flags}, kinds...) {
		servers = append(servers, &server{Member: m, connection: connect(t, m), tokens: map[string]string{}})
	}
	for _, s := range part.steps {
		compareStep(t, s, judges, servers)
	}
	if len(part.restarted) > 0 {
		for _, one := range servers {
			one.Kill(t)
			one.Restart(t)
			one.connection = connect(t, one.Member)
		}
	}
	for _, s := range part.restarted {
		compareStep(t, s, judges, servers)
	}
	if !part.stuck {
		readBack(t, part, judges, servers)
	}
}

// compareStep sends one step to all servers at once, the subject first among them, and returns the subject's response.
func compareStep(t *testing.T, s step, judges []judge, servers []*server) outcome {
	t.Helper()
	if s.newest {
		judges, servers = judges[:1], servers[:2]
	}
	responses := make([]outcome, len(servers))
	var group sync.WaitGroup
	for i, one := range servers {
		group.Go(func() {
			response, err := one.ask(s)
			if err != nil {
				t.Errorf("%s: %s: %v", s.id, one.Kind.Name, err)
				return
			}
			responses[i] = response
		})
	}
	group.Wait()
	for i, one := range judges {
		theirs := responses[i+1]
		if theirs == nil || responses[0] == nil {
			continue
		}
		if verdict := theirs.verdict(); one.newest && !s.undecided && verdict != s.want && !matches(s.want, verdict, true) {
			t.Errorf("%s: etcd was expected to answer %s, and answered %s", s.id, quoted(s.want), quoted(verdict))
		}
		if differing := one.ledger.compare(s.id, theirs, responses[0]); len(differing) > 0 {
			t.Errorf("%s: the responses of %s and kontiki differ:\n  %s", s.id, one.kind.Name, strings.Join(differing, "\n  "))
		}
	}
	return responses[0]
}

// readBack compares the whole content at every revision of a chapter. It finds a wrong write behind a right response.
func readBack(t *testing.T, part chapter, judges []judge, servers []*server) {
	t.Helper()
	for revision := int64(0); revision < historyMax; revision++ {
		s := step{
			id:        fmt.Sprintf("%s/history-%d", part.name, revision),
			method:    kvRange,
			request:   &etcdserverpb.RangeRequest{Key: []byte{0}, RangeEnd: []byte{0}, Revision: revision},
			undecided: true,
		}
		if response := compareStep(t, s, judges, servers); response == nil || strings.HasSuffix(response.verdict(), "future revision") {
			return
		}
	}
}

func quoted(verdict string) string {
	if verdict == "" {
		return "OK"
	}
	return fmt.Sprintf("%q", verdict)
}

func checkIDs(t *testing.T, script []chapter) {
	t.Helper()
	seen := map[string]bool{}
	for _, part := range script {
		for _, s := range slices.Concat(part.steps, part.restarted) {
			if !strings.HasPrefix(s.id, part.name+"/") {
				t.Errorf("step %s does not carry the name of its chapter %s", s.id, part.name)
			}
			if seen[s.id] {
				t.Errorf("step %s occurs twice", s.id)
			}
			seen[s.id] = true
		}
	}
}

// connect opens a connection to a member.
func connect(t *testing.T, m *member.Member) *grpc.ClientConn {
	t.Helper()
	connection, err := grpc.NewClient("passthrough:///"+m.Address,
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		// An unanswered request is a failure here: no retry may hide it.
		grpc.WithDisableRetry(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(1<<30), grpc.MaxCallSendMsgSize(1<<30)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = connection.Close() })
	return connection
}
