//go:build trials

package trials

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"kontiki/tests/member"
)

const (
	// rolesLead is the time before an episode at which its roles are assigned.
	rolesLead = 400 * millisecond
	// adaptedTimeout is the election timeout that counts as adapted, and adaptationMax bounds the wait for it.
	adaptedTimeout, adaptationMax = 300 * millisecond, 40 * second
)

// side is the cluster of one server, with its applications and their losses.
type side struct {
	t       *testing.T
	kind    member.Kind
	members []*member.Member
	ids     []uint64
	links   *member.Links
	// disks is empty unless the schedule slows a disk.
	disks []*member.Disk
	// busy has a lock for each member, which a fault of its process or disk holds.
	busy  []sync.Mutex
	roles atomic.Pointer[roles]
	http  *http.Client
	// token is that of root, if authentication is on.
	token string
	// running ends when the applications must start no more calls.
	running context.Context
	// tasks are the faults, the calls and the loops that start calls.
	tasks sync.WaitGroup
	journal
	history *history
	// gateway is a TCP gateway of Kontiki, and proxied has the losses of the applications behind it.
	gateway *member.Gateway
	proxied *side
}

// newSide starts a cluster, and makes the schedule's first leader lead.
func newSide(t *testing.T, kind member.Kind, plan schedule) *side {
	s := &side{t: t, kind: kind, links: member.NewLinks(t, plan.members), busy: make([]sync.Mutex, plan.members)}
	s.history = new(history)
	s.http = &http.Client{Transport: &http.Transport{}}
	t.Cleanup(s.http.CloseIdleConnections)
	options := member.Options{AdvertiseOwnURL: true, Links: s.links}
	if plan.hasUsers {
		// The default, which other tests lower.
		options.Flags = []string{"--bcrypt-cost=10"}
	}
	if plan.needsDisks() {
		options.Prepare = func(directory string, _ []string) { s.disks = append(s.disks, member.NewDisk(t, directory)) }
	}
	if plan.prefersFirstLeader && kind.Name == "kontiki" {
		options.FlagsOf = func(number int) []string {
			return map[int][]string{plan.firstLeader: {"--leader-priority=2"}}[number]
		}
	}
	s.members = member.ClusterOf(t, kind, plan.members, options)
	t.Cleanup(func() {
		for _, m := range s.members {
			m.Kill(t)
		}
	})
	for _, m := range s.members {
		s.ids = append(s.ids, member.Must(s.status(t.Context(), m)).Header.MemberID)
	}
	member.Await(t, func() error {
		own, err := s.status(t.Context(), s.members[plan.firstLeader])
		current := slices.Index(s.ids, own.Leader)
		if current == plan.firstLeader {
			return nil
		}
		if current >= 0 {
			target := map[string]string{"targetID": fmt.Sprint(s.ids[plan.firstLeader])}
			err = s.post(t.Context(), s.members[current], "maintenance/transfer-leadership", target, new(any))
		}
		return fmt.Errorf("m%d of %s does not become the leader: %v", plan.firstLeader, kind.Name, err)
	})
	s.assignRoles(plan.firstLeader)
	if plan.hasGreedyClients {
		s.prepareGreedy(plan)
	}
	return s
}

// startGateway starts a TCP gateway that prefers the first leader, so that the first faults meet it alike on both sides.
func (s *side) startGateway(kontiki member.Kind, plan schedule) {
	endpoints := []string{s.members[plan.firstLeader].Address}
	for number, m := range s.members {
		// With passwords, the gateway cannot learn of further members.
		if plan.hasUsers && number != plan.firstLeader {
			endpoints = append(endpoints, m.Address)
		}
	}
	s.gateway = member.StartGateway(s.t, kontiki, endpoints)
	s.gateway.AwaitSum(plan.members, "member_state", "serving")
}

// awaitAdapted waits until the election timeout is short. On a busy machine it may stay long; the table shows that.
func (s *side) awaitAdapted(number int) {
	for begun := time.Now(); time.Since(begun) < adaptationMax; time.Sleep(second) {
		if timeout := s.electionTimeout(s.t.Context(), s.members[number]); timeout > 0 && timeout <= adaptedTimeout {
			return
		}
	}
}

// play runs the applications and the faults, and returns when all calls have ended and the history is checked.
func (s *side) play(plan schedule) {
	running, stop := context.WithDeadline(s.t.Context(), s.begun.Add(plan.length()))
	defer stop()
	s.running = running
	var finishers []func()
	launch := func(on *side, e endpoint, applications ...application) {
		for _, start := range applications {
			if finish := start(on, e); finish != nil {
				finishers = append(finishers, finish)
			}
		}
	}
	for _, e := range s.endpoints() {
		launch(s, e, e.applications()...)
	}
	s.proxied = &side{t: s.t, running: running, journal: journal{begun: s.begun}, history: s.history}
	launch(s.proxied, endpoint{name: "gateway", client: s.connect(s.gateway.Member)}, writer, reader, watcher, session{ttlSeconds: 5}.start)
	for _, e := range plan.episodes {
		s.sleepUntil(e.start - rolesLead)
		s.observe()
		s.sleepUntil(e.start)
		current := *s.roles.Load()
		for _, f := range e.faults {
			s.note("FAULT %v; leader and followers: %v", f, current)
			s.tasks.Go(func() {
				f.play(s, current)
				s.note("ended: %v", f)
			})
		}
	}
	<-running.Done()
	s.tasks.Wait()
	s.proxied.tasks.Wait()
	s.observe()
	for number := range s.members {
		s.checkRunning(number)
	}
	if err := s.readHistory(); err != nil {
		s.violate("no service after the faults: %v", err)
	}
	var finishing sync.WaitGroup
	for _, finish := range finishers {
		finishing.Go(finish)
	}
	finishing.Wait()
	for _, violation := range append(s.history.check(), s.proxied.total(0).Violations...) {
		s.violate("%s", violation)
	}
}

func (s *side) sleepUntil(offset time.Duration) { time.Sleep(time.Until(s.begun.Add(offset))) }

func (s *side) checkRunning(number int) {
	if s.members[number].HasEnded() {
		s.violate("m%d has exited by itself", number)
	}
}

// observe assigns the roles by the leader with the highest term. Without a leader, the roles stay.
func (s *side) observe() {
	ctx, cancel := context.WithTimeout(s.t.Context(), rolesLead)
	defer cancel()
	statuses := make([]status, len(s.members))
	var requests sync.WaitGroup
	for number, m := range s.members {
		// A member that does not respond counts as no leader.
		requests.Go(func() { statuses[number], _ = s.status(ctx, m) })
	}
	requests.Wait()
	found, term := -1, uint64(0)
	for number, own := range statuses {
		if own.Leader == s.ids[number] && own.RaftTerm > term {
			found, term = number, own.RaftTerm
		}
	}
	if found < 0 {
		s.note("no leader")
		return
	}
	s.assignRoles(found)
	text := fmt.Sprintf("m%d leads in term %d", found, term)
	if s.kind.Name == "kontiki" {
		text += fmt.Sprint(", election timeout ", s.electionTimeout(ctx, s.members[found]))
	}
	s.note("%s", text)
}

func (s *side) assignRoles(leading int) {
	assigned := roles{leading}
	for number := range s.members {
		if number != leading {
			assigned = append(assigned, number)
		}
	}
	slices.SortFunc(assigned[1:], func(a, b int) int { return cmp.Compare(s.ids[a], s.ids[b]) })
	s.roles.Store(&assigned)
}

// header is the part of a JSON response that all calls share.
type header struct {
	MemberID uint64 `json:"member_id,string"`
	Revision int64  `json:",string"`
}

type status struct {
	Header           header
	Leader, RaftTerm uint64 `json:",string"`
}

func (s *side) status(ctx context.Context, m *member.Member) (own status, err error) {
	err = s.post(ctx, m, "maintenance/status", struct{}{}, &own)
	return own, err
}

var timeoutSeries = regexp.MustCompile(`\nkontiki_election_timeout_milliseconds\S* (\d+)`)

// electionTimeout returns the timeout in force at a member of Kontiki, or zero if the member does not respond.
func (s *side) electionTimeout(ctx context.Context, m *member.Member) time.Duration {
	page, _ := s.fetch(member.Must(http.NewRequestWithContext(ctx, http.MethodGet, m.URL()+"/metrics", nil)))
	if match := timeoutSeries.FindSubmatch(page); match != nil {
		return time.Duration(member.Must(strconv.Atoi(string(match[1])))) * millisecond
	}
	return 0
}

// post makes one attempt of a call through the JSON gateway.
func (s *side) post(ctx context.Context, m *member.Member, path string, request, response any) error {
	body := bytes.NewReader(member.Must(json.Marshal(request)))
	text, err := s.fetch(member.Must(http.NewRequestWithContext(ctx, http.MethodPost, m.URL()+"/v3/"+path, body)))
	if err != nil {
		return err
	}
	return json.Unmarshal(text, response)
}

func (s *side) fetch(request *http.Request) ([]byte, error) {
	if s.token != "" {
		request.Header.Set("Authorization", s.token)
	}
	response, err := s.http.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, bytes.TrimSpace(text))
	}
	return text, err
}
