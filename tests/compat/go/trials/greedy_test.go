//go:build trials

package trials

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"kontiki/tests/go/greedy"
	"kontiki/tests/member"
)

const (
	// greedyTime bounds the stay of a greedy client.
	greedyTime = 6 * second
	// greedyCalls is the number of calls of each of its callers, so that both sides get the same load.
	greedyCalls = 3
)

// greedyClient is a fault. Its own losses are noted, and not compared: it may pay for its greed.
func greedyClient(kind greedy.Kind, target role) fault {
	return fault{text: fmt.Sprintf("greedy client with %s: %v", kind.Name, target), length: greedyTime, isLoad: true, play: func(s *side, r roles) {
		ctx, cancel := context.WithTimeout(s.t.Context(), greedyTime)
		defer cancel()
		config := clientv3.Config{Endpoints: []string{s.members[r[target]].Address}}
		succeeded, failed := kind.Run(ctx, config, int64(greedyCalls*kind.Callers))
		s.note("%d greedy calls succeeded, and %d failed", succeeded, failed)
	}}
}

// greedySchedules has a schedule for each kind of greedy client, which calls the leader and then a follower.
func greedySchedules() (plans []schedule) {
	for _, kind := range greedy.Kinds {
		plan := schedule{name: kind.Name, members: 3, adapted: true, hasGreedyClients: true, hasUsers: needsUsers(kind)}
		plans = append(plans, plan.then(2*second, greedyClient(kind, leader)).then(second, greedyClient(kind, 1)))
	}
	return plans
}

func needsUsers(kind greedy.Kind) bool { return kind.Name == "logins" }

// drawGreedy returns the schedule of a seed with a greedy client in each episode. It has no logins, because etcd's restarts
// would end the JSON client's token.
func drawGreedy(seed uint64) schedule {
	plan, kinds := draw(seed), slices.DeleteFunc(slices.Clone(greedy.Kinds), needsUsers)
	plan.name, plan.hasGreedyClients = fmt.Sprint("greedy-", seed), true
	d := dice{rand.New(rand.NewPCG(seed, 1)), plan.members}
	for i, e := range plan.episodes {
		plan.episodes[i].faults = append(e.faults, greedyClient(pick(d, kinds...), d.role()))
	}
	return plan
}

// prepareGreedy writes the data of greedy clients. If they log in, the applications become root.
func (s *side) prepareGreedy(plan schedule) {
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	client := s.connect(s.members[plan.firstLeader])
	member.Must(0, greedy.Prepare(ctx, client))
	if plan.hasUsers {
		member.Must(0, greedy.EnableAuth(ctx, client))
		s.token = member.Must(client.Authenticate(ctx, "root", "root")).Token
	}
}
