//go:build root && limits

package tcpgateway

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"kontiki/tests/member"
)

var (
	faults     = flag.Int("faults", 25, "faults of each kind; etcd gets at most 10")
	adaptation = flag.Duration("adaptation", 45*time.Second, "longest wait for short timeouts before a fault")
	span       = flag.Duration("span", 10*time.Minute, "time under each poor condition")
	round      = flag.Duration("round", 2*time.Second, "time of one measurement of costs")
)

func median[T cmp.Ordered](values []T) T { return slices.Sorted(slices.Values(values))[len(values)/2] }

// Goal: behind the gateway, a silent host pauses the worst-hit application for 600 ms in the median, and for 1.5 s at most. It loses
// only the put in flight. An application with all endpoints, and etcd's members, are measured for comparison.
func TestMeasurePauses(t *testing.T) {
	for _, kind := range []member.Kind{member.Subject(t), member.Newest(t)} {
		t.Run(kind.Name, func(t *testing.T) {
			for _, fault := range []string{"frozen", "unplugged"} {
				for _, role := range []string{"leader", "follower"} {
					t.Run(fault+" "+role, func(t *testing.T) {
						t.Parallel()
						measurePauses(t, kind, fault, role)
					})
				}
			}
		})
	}
}

func measurePauses(t *testing.T, kind member.Kind, fault, role string) {
	// A fault outlasts a session, and etcd's request timeout.
	const ttlSeconds, faultTime, restTime = 5, 8 * time.Second, 4 * time.Second
	c, isKontiki, count := newCluster(t, kind), kind.Name == "kontiki", *faults
	if !isKontiki {
		count = min(count, 10)
	}
	g := c.gateway(t, c.endpoints)
	var pauses [2][]time.Duration
	var sums [2]losses
	for trial := range count {
		g.AwaitSum(3, "member_state", "serving")
		time.Sleep(restTime + rand.N(restTime))
		timeout := func() float64 { return metric(c.members[c.find("leader")], "kontiki_election_timeout_milliseconds") }
		for begun := time.Now(); role == "leader" && timeout() > 300 && time.Since(begun) < *adaptation; {
			time.Sleep(2 * time.Second)
		}
		groups := [][]*application{c.occupy(g, ttlSeconds, c.endpoints...), {startApplication(t, connect(t, c.tls, c.endpoints...), ttlSeconds)}}
		// Any phase of the sessions' renewals.
		time.Sleep(rand.N(2 * time.Second))
		victim := c.find(role)
		line := fmt.Sprintf("fault %d, patience %.3f s", trial+1, g.Sum("patience_seconds", c.endpoints[victim]))
		if isKontiki {
			line += fmt.Sprintf(", election timeout %v ms", timeout())
		}
		heal := c.inflict(fault, victim)
		time.Sleep(faultTime)
		heal()
		for i, group := range groups {
			lost := finish(group...)
			pauses[i], sums[i] = append(pauses[i], lost.pause.Round(time.Millisecond)), sums[i].plus(lost)
			if i == 0 && isKontiki && (lost.failedPuts > 1 || lost.failedGets+lost.endedSessions > 0) {
				t.Errorf("%s: %+v", line, lost)
			}
		}
		t.Logf("%s: %v with the gateway, %v without", line, pauses[0][trial], pauses[1][trial])
	}
	for i, path := range []string{"gateway", "all endpoints"} {
		t.Logf("RESULT %s, %s %s, %s: median %v, longest %v in %d faults of %v; %d failed puts, %d failed gets, %d ended sessions", kind.Name,
			fault, role, path, median(pauses[i]), slices.Max(pauses[i]), count, faultTime, sums[i].failedPuts, sums[i].failedGets, sums[i].endedSessions)
	}
	if isKontiki && (median(pauses[0]) > 600*time.Millisecond || sums[0].pause > 1500*time.Millisecond) {
		t.Error("the pauses are too long")
	}
}

// Goal: neither saturation nor loss or jitter on all links causes a reset. Two gateways have only idle clients, so that their probes
// alone decide.
func TestMeasureStability(t *testing.T) {
	for name, impairment := range map[string]member.Impairment{"saturation": {}, "loss": {Loss: 0.01}, "jitter": {Jitter: 40 * time.Millisecond}} {
		t.Run(name, func(t *testing.T) {
			// Saturation would raise the patience under the other conditions.
			if name != "saturation" {
				t.Parallel()
			}
			kind := member.Subject(t)
			c := newCluster(t, kind, "--auto-compaction-retention=20s")
			start := func(flags ...string) *member.Gateway { return member.StartGateway(t, kind, c.endpoints, flags...) }
			callers, pause := 300, time.Duration(0)
			if name != "saturation" {
				callers, pause = 1, 200*time.Millisecond
				for number := range c.endpoints {
					peerIP, _ := c.links.Addresses(number)
					c.endpoints[number] = peerIP + ":2381"
				}
				start = func(flags ...string) *member.Gateway {
					return c.links.StartGateway(clientHost, kind, c.endpoints, flags...)
				}
			}
			gateways := map[string]*member.Gateway{"busy": start(c.credentials...), "idle": start(c.credentials...), "idle without credentials": start()}
			clients := map[string][]*clientv3.Client{}
			for role, g := range gateways {
				g.AwaitSum(3, "member_state", "serving")
				for i := range c.endpoints {
					clients[role] = append(clients[role], connect(t, c.tls, g.Address))
					member.Must(clients[role][i].Get(patient(t), "key"))
				}
			}
			for from := range clientHost + 1 {
				for to := range clientHost + 1 {
					defer c.links.Impair(from, to, impairment)()
				}
			}
			latencies, failed := load(t.Context(), clients["busy"], callers, clientv3.OpPut("key", member.RandomValue(256)), *span, pause)
			t.Logf("RESULT %s for %v: %d puts, median %v, %d failed", name, *span, len(latencies), median(latencies), failed)
			for role, g := range gateways {
				resets, connections := g.Sum("resets_total"), g.Sum("connections")
				t.Logf("RESULT %s, %s: %v resets, %v connections, %d KiB of heap", name, role, resets, connections, heapKiB(g))
				if resets > 0 || connections != 3 || failed > 0 {
					t.Fail()
				}
			}
		})
	}
}

// load repeats a call with some callers at each client. It returns the latencies, and the number of errors.
func load(ctx context.Context, clients []*clientv3.Client, callers int, op clientv3.Op, length, pause time.Duration) ([]time.Duration, int64) {
	var running sync.WaitGroup
	var failed atomic.Int64
	latencies, end := make([][]time.Duration, len(clients)*callers), time.Now().Add(length)
	for i := range latencies {
		running.Go(func() {
			for begun := time.Now(); begun.Before(end); begun = time.Now() {
				if _, err := clients[i/callers].Do(ctx, op); err != nil {
					failed.Add(1)
				}
				latencies[i] = append(latencies[i], time.Since(begun))
				time.Sleep(pause)
			}
		})
	}
	running.Wait()
	return slices.Concat(latencies...), failed.Load()
}

func cpuTime(g *member.Gateway) (sum time.Duration) {
	for _, text := range threadFiles(g.Member, "schedstat") {
		var own time.Duration
		member.Must(fmt.Sscan(text, &own))
		sum += own
	}
	return sum
}

// Goal: shows the latency and the CPU time that the gateway adds, beside those of etcd's gateway. All calls reach the same member.
// The CPU time includes the probes of three members.
func TestMeasureCosts(t *testing.T) {
	const rounds = 7
	c := newCluster(t, member.Subject(t))
	endpoint := c.endpoints[c.find("leader")]
	gateways := []*member.Gateway{c.gateway(t, []string{endpoint}), member.StartGateway(t, member.Newest(t), []string{endpoint})}
	clients := []*clientv3.Client{connect(t, c.tls, gateways[0].Address), connect(t, c.tls, gateways[1].Address), connect(t, c.tls, endpoint)}
	for _, shape := range []struct {
		callers, size int
		pause         time.Duration
	}{{1, 256, 5 * time.Millisecond}, {1, 256, 0}, {64, 256, 0}, {1, 1 << 20, 0}} {
		for _, client := range clients {
			member.Must(client.Put(patient(t), "key", member.RandomValue(shape.size)))
		}
		var latency, cpu [3][]time.Duration
		for turn := range rounds * len(clients) {
			i := (turn + turn/len(clients)) % len(clients)
			// The CPU time of the direct path is not used.
			g := gateways[i%len(gateways)]
			before := cpuTime(g)
			latencies, failed := load(t.Context(), clients[i:i+1], shape.callers, clientv3.OpGet("key", clientv3.WithSerializable()), *round, shape.pause)
			if failed > 0 {
				t.Fatalf("%d gets have failed", failed)
			}
			latency[i], cpu[i] = append(latency[i], median(latencies)), append(cpu[i], (cpuTime(g)-before)/time.Duration(len(latencies)))
		}
		t.Logf("RESULT gets of %d B, %d callers, pauses of %v: latency %v direct, %v Kontiki's gateway, %v etcd's; CPU per get %v Kontiki's, %v etcd's",
			shape.size, shape.callers, shape.pause, median(latency[2]), median(latency[0]), median(latency[1]), median(cpu[0]), median(cpu[1]))
	}
	for _, g := range gateways {
		before := cpuTime(g)
		time.Sleep(*round)
		t.Logf("RESULT idle gateway of %s: %.2f %% of a CPU, %d KiB of heap", g.Kind.Name, 100*float64(cpuTime(g)-before)/float64(*round), heapKiB(g))
	}
}

// Goal: shows how many clients a short pause resets, if they only watch and renew a session. Without a session, it resets none.
func TestMeasureIdleClients(t *testing.T) {
	const count = 100
	for _, pause := range []time.Duration{time.Second, 2 * time.Second} {
		t.Run(pause.String(), func(t *testing.T) {
			c := newCluster(t, member.Subject(t))
			number, gateways := c.find("follower"), map[int]*member.Gateway{}
			for _, ttl := range []int{0, 10, 60} {
				gateways[ttl] = c.gateway(t, c.endpoints[number:number+1])
			}
			// Spreads the renewals over the longest interval.
			turns := time.Tick(20 * time.Second / count)
			for range count {
				<-turns
				for ttl, g := range gateways {
					client := connect(t, c.tls, g.Address)
					client.Watch(t.Context(), "key")
					if ttl > 0 {
						member.Must(concurrency.NewSession(client, concurrency.WithTTL(ttl)))
					}
				}
			}
			time.Sleep(time.Second)
			thaw := freeze(t, c.members[number])
			time.Sleep(pause)
			thaw()
			time.Sleep(5 * time.Second)
			for ttl, g := range gateways {
				resets := g.Sum("resets_total")
				t.Logf("RESULT pause of %v, TTL %d s: %v resets, %v connections stay", pause, ttl, resets, g.Sum("connections", c.endpoints[number]))
				if ttl == 0 && resets > 0 {
					t.Fail()
				}
			}
		})
	}
}

// Goal: shows the calls that ten rolling restarts fail, behind the gateway and with all endpoints.
func TestMeasureRollingRestarts(t *testing.T) {
	c := newCluster(t, member.Subject(t))
	g := c.gateway(t, c.endpoints)
	var behind, direct []*application
	for range c.members {
		behind = append(behind, startApplication(t, connect(t, c.tls, g.Address), 10))
		direct = append(direct, startApplication(t, connect(t, c.tls, c.endpoints...), 10))
	}
	for _, m := range slices.Repeat(c.members, 10) {
		m.Stop(t)
		m.Restart(t)
		time.Sleep(time.Second)
	}
	with, without := finish(behind...), finish(direct...)
	t.Logf("RESULT %+v with the gateway, %+v without", with, without)
	if with.failedPuts+with.failedGets > without.failedPuts+without.failedGets {
		t.Error("the gateway fails more calls")
	}
}
