//go:build limits

package failover

import (
	"cmp"
	"errors"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"kontiki/tests/member"
)

// TestMain starts the tests again as the first process of new namespaces. Packet filters and mounts end with them.
func TestMain(m *testing.M) {
	const inside = "FAILOVER_TEST_IS_ISOLATED"
	if os.Getenv(inside) != "" {
		member.Must(exec.Command("ip", "link", "set", "lo", "up").Output())
		os.Exit(m.Run())
	}
	words := append([]string{"unshare", "--net", "--pid", "--mount-proc", "--kill-child"}, os.Args...)
	panic(syscall.Exec(member.Must(exec.LookPath("unshare")), words, append(os.Environ(), inside+"=1")))
}

// Goal: with default flags, poor links and disks fail no request and cause at most one election.
func TestSoak(t *testing.T) {
	t.Run("loss", soakWithLoss)
	t.Run("jitter", soakWithJitter)
	t.Run("stalls", soakWithStalls)
}

// soakWithLoss drops 1 % of the packets between members, in each direction.
func soakWithLoss(t *testing.T) {
	t.Parallel()
	c := start(t, member.Options{})
	var ports []string
	for _, m := range c.members {
		ports = append(ports, strings.Split(m.PeerURL, ":")[2])
	}
	// A drop in OUTPUT would be reported to the sender's TCP.
	rule := "-A INPUT -p tcp -m multiport --ports " + strings.Join(ports, ",")
	run(t, "iptables", strings.Fields(rule+" -m statistic --mode random --probability 0.01 -j DROP")...)
	run(t, "iptables", strings.Fields(rule+" -j ACCEPT")...)
	c.soak(func(int) {})
	counters := run(t, "iptables", "-nvxL", "INPUT")
	dropped, passed := sum(counters, `(\d+) +\d+ DROP`), sum(counters, `(\d+) +\d+ ACCEPT`)
	if t.Logf("%.0f of %.0f packets dropped", dropped, dropped+passed); dropped == 0 {
		t.Error("no packet was dropped")
	}
}

// soakWithJitter delays each direction by 10 to 30 ms.
func soakWithJitter(t *testing.T) {
	t.Parallel()
	network := member.Network{Delay: func() time.Duration { return 10*time.Millisecond + rand.N(20*time.Millisecond) }}
	c := start(t, member.Options{Relay: network.Relay(t)})
	c.soak(func(int) {})
	const name = "etcd_network_peer_round_trip_time_seconds"
	meanMs := 1000 * metric(t, name+"_sum", c.members...) / metric(t, name+"_count", c.members...)
	if t.Logf("mean round trip: %.1f ms", meanMs); !(meanMs >= 30) {
		t.Error("the links were not delayed")
	}
}

// soakWithStalls stalls the block device of a follower and of the leader in turn.
func soakWithStalls(t *testing.T) {
	t.Parallel()
	// The interval lets an adaptive timeout fall to its minimum before each stall of the leader.
	const stall, intervalSeconds = 300 * time.Millisecond, 15
	var disks []*member.Disk
	c := start(t, member.Options{Prepare: func(directory string, _ []string) { disks = append(disks, member.NewDisk(t, directory)) }})
	slowSyncs := func() float64 {
		const name = "etcd_disk_wal_fsync_duration_seconds"
		return metric(t, name+"_count", c.members...) - metric(t, name+`_bucket\S*le="0.256"`, c.members...)
	}
	stalls, before := 0, slowSyncs()
	c.soak(func(second int) {
		if second%intervalSeconds == 0 {
			stalls++
			leader, _ := c.awaitLeader(noMember)
			disks[(leader+stalls%2*(1+rand.N(2)))%len(disks)].Stall(stall)
		}
	})
	slow := slowSyncs() - before
	if t.Logf("%d stalls, %d at the leader; %.0f syncs took over 256 ms", stalls, stalls/2, slow); slow == 0 {
		t.Error("no sync was stalled")
	}
}

// soak runs 50 puts and 50 gets a second over all members.
func (c cluster) soak(eachSecond func(second int)) {
	const interval = 120 * time.Millisecond
	duration := member.Must(time.ParseDuration(cmp.Or(os.Getenv("KONTIKI_SOAK"), "10m")))
	_, first := c.awaitLeader(noMember)
	l := newLoad(c.t)
	for _, client := range slices.Repeat(c.clients, 2) {
		l.startPuts(client, interval)
		l.startGets(client, interval)
	}
	var timeouts []float64
	pace := time.Tick(time.Second)
	for second := range int(duration.Seconds()) {
		<-pace
		eachSecond(second + 1)
		timeouts = append(timeouts, metric(c.t, "kontiki_election_timeout_milliseconds", c.members[second%len(c.members)]))
	}
	l.verify(c)
	_, last := c.awaitLeader(noMember)
	slices.Sort(timeouts)
	c.t.Logf("%d elections in %v; election timeout: minimum %v, median %v, maximum %v ms",
		last-first, duration, timeouts[0], timeouts[len(timeouts)/2], timeouts[len(timeouts)-1])
	if last-first > 1 {
		c.t.Error("more than one election")
	}
}

// metric returns the sum of the members' series whose names begin with a pattern.
func metric(t *testing.T, pattern string, members ...*member.Member) (total float64) {
	for _, m := range members {
		response, err := http.Get(m.URL() + "/metrics")
		check(t, err)
		page, err := io.ReadAll(response.Body)
		check(t, errors.Join(err, response.Body.Close()))
		total += sum(string(page), `\n`+pattern+`\S* (\S+)`)
	}
	return total
}

// sum adds the numbers that the group of a pattern matches.
func sum(text, pattern string) (total float64) {
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(text, -1) {
		total += member.Must(strconv.ParseFloat(match[1], 64))
	}
	return total
}

func run(t *testing.T, program string, arguments ...string) string {
	t.Helper()
	out, err := exec.Command(program, arguments...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %v: %v\n%s", program, arguments, err, out)
	}
	return string(out)
}
