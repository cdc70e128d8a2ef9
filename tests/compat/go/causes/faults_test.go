//go:build limits

package causes

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os/exec"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"kontiki/tests/member"
)

const (
	// spare is the follower without clients. The other two members take turns as the leader.
	spare = 2
	// deletedKeys is the size of a large deletion, and batchKeys that of a transaction that creates them.
	deletedKeys, batchKeys = 200_000, 1_000
)

type fault struct {
	name string
	// isHarmless is set if the fault delays no request.
	isHarmless bool
	// inject returns after the fault, with the blames that describe it.
	inject func(c *cluster, length time.Duration) []blame
}

var faults = []fault{
	{"paused leader", false, func(c *cluster, length time.Duration) []blame { return c.pause(c.leader, length) }},
	{"paused follower", false, func(c *cluster, length time.Duration) []blame { return c.pause(1-c.leader, length) }},
	{"short pause", false, func(c *cluster, length time.Duration) []blame { return c.pause(c.random.IntN(2), length/4) }},
	{"slow link of the client", false, func(c *cluster, length time.Duration) []blame {
		number := c.random.IntN(2)
		c.clientLinks[number].Lock()
		hold(length, c.clientLinks[number].Unlock)
		return at("connection", number)
	}},
	{"paused generator", false, func(c *cluster, length time.Duration) []blame {
		hold(length, stop(c.generator.Process.Pid))
		return []blame{{Cause: "pause"}}
	}},
	{"slow syncs at one member", false, func(c *cluster, length time.Duration) []blame {
		// One slow disk delays writes only while the third member is missing.
		defer hold(gap/4, stop(c.members[spare].Pid()))
		return c.hangDisks(length, c.random.IntN(2))
	}},
	{"slow syncs at two members", false, func(c *cluster, length time.Duration) []blame { return c.hangDisks(length, c.random.Perm(3)[:2]...) }},
	{"slow link", false, func(c *cluster, length time.Duration) []blame { return c.delay(1-c.leader, length) }},
	{"CPU hog at the leader", false, func(c *cluster, length time.Duration) []blame { return c.starve(c.leader, length) }},
	{"CPU hog at a follower", false, func(c *cluster, length time.Duration) []blame { return c.starve(1-c.leader, length) }},
	{"large deletion", false, (*cluster).deleteKeys},
	{"election", false, (*cluster).replaceLeader},
	{"paused spare", true, func(c *cluster, length time.Duration) []blame { return c.pause(spare, length) }},
	{"slow syncs at the spare", true, func(c *cluster, length time.Duration) []blame { return c.hangDisks(length, spare) }},
	{"slow link to the spare", true, func(c *cluster, length time.Duration) []blame { return c.delay(spare, length) }},
}

type cluster struct {
	t         *testing.T
	random    *rand.Rand
	members   []*member.Member
	clients   []*clientv3.Client
	ids       []uint64
	disks     []*member.Disk
	links     *member.Links
	generator *exec.Cmd
	// clientLinks hold the bytes between the generator and a member while they are locked.
	clientLinks [spare]sync.RWMutex
	// leader is the member that leads at the start of a fault.
	leader    int
	deletions int
}

// start starts three members.
func start(t *testing.T, random *rand.Rand) *cluster {
	c := &cluster{t: t, random: random, links: member.NewLinks(t, 3)}
	c.members = member.ClusterOf(t, member.Subject(t), 3, member.Options{
		Links:   c.links,
		Flags:   []string{"--heartbeat-interval=50", "--election-timeout=600", fmt.Sprint("--max-txn-ops=", batchKeys)},
		Prepare: func(directory string, _ []string) { c.disks = append(c.disks, member.NewDisk(t, directory)) },
	})
	for number, m := range c.members {
		client := member.Must(clientv3.New(clientv3.Config{Endpoints: []string{m.Address}, Logger: zap.NewNop()}))
		t.Cleanup(func() { _ = client.Close() })
		c.clients = append(c.clients, client)
		c.ids = append(c.ids, c.status(number).Header.MemberId)
	}
	c.seat()
	return c
}

// fill creates the keys of all large deletions.
func (c *cluster) fill() {
	var puts []clientv3.Op
	for key := range rounds * deletedKeys {
		if puts = append(puts, clientv3.OpPut(fmt.Sprint(key/deletedKeys, "/", key), "")); len(puts) == batchKeys {
			member.Must(c.clients[c.leader].Txn(c.t.Context()).Then(puts...).Commit())
			puts = nil
		}
	}
}

// proxy returns an address that leads to a member over its client link.
func (c *cluster) proxy(number int) string {
	listener := member.Must(net.Listen("tcp", "127.0.0.1:0"))
	c.t.Cleanup(func() { _ = listener.Close() })
	forward := func(from, to net.Conn) {
		defer to.Close()
		buffer := make([]byte, 64<<10)
		for size, err := from.Read(buffer); err == nil; size, err = from.Read(buffer) {
			c.clientLinks[number].RLock()
			_, _ = to.Write(buffer[:size])
			c.clientLinks[number].RUnlock()
		}
	}
	go func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			server := member.Must(net.Dial("tcp", c.members[number].Address))
			go forward(client, server)
			go forward(server, client)
		}
	}()
	return listener.Addr().String()
}

func (c *cluster) status(number int) *clientv3.StatusResponse {
	return member.Must(c.clients[number].Status(c.t.Context(), c.members[number].Address))
}

// seat moves leadership to c.leader, and waits until all members serve.
func (c *cluster) seat() {
	member.Await(c.t, func() (err error) {
		current := slices.Index(c.ids, c.status(c.leader).Leader)
		if current == c.leader {
			return nil
		}
		if current >= 0 {
			_, err = c.clients[current].MoveLeader(c.t.Context(), c.ids[c.leader])
		}
		return fmt.Errorf("m%d does not become the leader: %v", c.leader, err)
	})
	for _, client := range c.clients {
		member.Must(client.Get(c.t.Context(), "key"))
	}
}

func at(cause string, numbers ...int) (blames []blame) {
	for _, number := range numbers {
		blames = append(blames, blame{cause, fmt.Sprint("m", number)})
	}
	return blames
}

// hold ends faults after a time.
func hold(length time.Duration, ends ...func()) {
	time.Sleep(length)
	for _, end := range ends {
		end()
	}
}

func stop(pid int) (resume func()) {
	member.Must(0, syscall.Kill(pid, syscall.SIGSTOP))
	return func() { member.Must(0, syscall.Kill(pid, syscall.SIGCONT)) }
}

func (c *cluster) pause(number int, length time.Duration) []blame {
	hold(length, stop(c.members[number].Pid()))
	return at("pause", number)
}

func (c *cluster) hangDisks(length time.Duration, numbers ...int) []blame {
	for _, number := range numbers {
		defer c.disks[number].Hang()()
	}
	time.Sleep(length)
	return at("disk", numbers...)
}

// delay makes the round trip between a follower and the leader take this long.
func (c *cluster) delay(follower int, length time.Duration) []blame {
	slow := member.Impairment{Delay: length / 2}
	hold(2*length, c.links.Impair(c.leader, follower, slow), c.links.Impair(follower, c.leader, slow))
	return at("link", follower)
}

// starve keeps all CPUs busy, at a priority above that of one member and below that of all other processes.
func (c *cluster) starve(number int, length time.Duration) []blame {
	schedule := func(policy string) {
		member.Must(exec.Command("chrt", "--all-tasks", policy, "--pid", "0", fmt.Sprint(c.members[number].Pid())).Output())
	}
	for range runtime.NumCPU() {
		hog := exec.Command("nice", "-n", "1", "sh", "-c", "ulimit -t 5; while :; do :; done")
		member.Must(0, hog.Start())
		defer func() { _, _ = hog.Process.Kill(), hog.Wait() }()
	}
	schedule("--idle")
	time.Sleep(length)
	schedule("--other")
	return at("cpu", number)
}

func (c *cluster) deleteKeys(time.Duration) []blame {
	member.Must(c.clients[c.leader].Delete(c.t.Context(), fmt.Sprint(c.deletions, "/"), clientv3.WithPrefix()))
	c.deletions++
	return at("large_deletion", c.leader)
}

// replaceLeader isolates the leader until its peers have elected another one.
func (c *cluster) replaceLeader(time.Duration) []blame {
	former := c.leader
	c.leader = 1 - former
	defer c.links.Isolate(former)()
	member.Await(c.t, func() error {
		if leader := c.status(spare).Leader; leader == 0 || leader == c.ids[former] {
			return errors.New("no new leader")
		}
		return nil
	})
	return at("election", former)
}
