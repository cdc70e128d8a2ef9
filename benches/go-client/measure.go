package main

import (
	"cmp"
	"context"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sys/unix"
)

// stallTimeout bounds the wait for the last responses. Requests have no deadline, which would add to the servers' work.
const stallTimeout = 60 * time.Second

type operation func(context.Context, *clientv3.Client) error

// load describes how an operation is called.
type load struct {
	name string
	call operation
	// clients defaults to -connections.
	clients int
	// Either callers sets the concurrency of a closed loop, or perSecond sets the rate of an open loop.
	callers, perSecond int
	// events is the number of operations that a call counts for; the default is 1.
	events int
	// role restricts the calls to one client of the leader, or of a follower.
	role string
}

const leader, follower = "leader", "follower"

// cost is the result of one measurement. CPU times and counts are per operation.
type cost struct {
	cpuUs, perSecond, p50Ms, p99Ms, maxMs, generatorUs, residentMiB, stealPercent float64
	samples                                                                       int
	counts                                                                        counts
}

// measure runs a load for the warm-up, runs it again for the measurement, and reports its cost.
func (c *cluster) measure(load load) {
	late := time.AfterFunc(*warmUp+*duration+stallTimeout, func() { fatalf("%s, %s: no response within %v", c.side.name, load.name, stallTimeout) })
	defer late.Stop()
	clients := c.clients[:cmp.Or(load.clients, *connections)]
	if load.role != "" {
		clients = []*clientv3.Client{connect(clients[0].Endpoints()[c.withRole(load.role)])}
		defer clients[0].Close()
	}
	call := func(caller int) {
		if err := load.call(context.Background(), clients[caller%len(clients)]); err != nil {
			fatalf("%s, %s: %v", c.side.name, load.name, err)
		}
	}
	run := load.closedLoop
	if load.perSecond > 0 {
		run = load.openLoop
	}
	run(max(*warmUp, 0), call)

	countsBefore, stealBefore := c.counters.read(), stealTime()
	servers, generator, begun := c.cpuTime(), readClock(unix.CLOCK_PROCESS_CPUTIME_ID), time.Now()
	latencies := run(*duration, call)
	elapsed := time.Since(begun)
	servers, generator = c.cpuTime()-servers, readClock(unix.CLOCK_PROCESS_CPUTIME_ID)-generator
	steal, countsAfter := stealTime()-stealBefore, c.counters.read()
	if len(latencies) == 0 {
		fatalf("%s, %s: no operation ran; increase -duration", c.side.name, load.name)
	}
	slices.Sort(latencies)
	percentileMs := func(percent int) float64 {
		return latencies[min(len(latencies)*percent/100, len(latencies)-1)].Seconds() * 1e3
	}
	operations := float64(len(latencies) * cmp.Or(load.events, 1))
	c.report(load.name, cost{
		samples:      len(latencies),
		counts:       c.counters.perOperation(countsBefore, countsAfter, operations),
		cpuUs:        servers.Seconds() * 1e6 / operations,
		perSecond:    operations / elapsed.Seconds(),
		p50Ms:        percentileMs(50),
		p99Ms:        percentileMs(99),
		maxMs:        percentileMs(100),
		generatorUs:  generator.Seconds() * 1e6 / operations,
		residentMiB:  float64(c.residentBytes()) / (1 << 20),
		stealPercent: 100 * steal.Seconds() / elapsed.Seconds(),
	})
}

// stealTime returns the time that a hypervisor has withheld since the boot, as the mean over all CPUs.
func stealTime() time.Duration {
	const stealField, tick = 8, 10 * time.Millisecond
	text, err := os.ReadFile("/proc/stat")
	check(err)
	ticks, err := strconv.Atoi(strings.Fields(string(text))[stealField])
	check(err)
	return time.Duration(ticks) * tick / time.Duration(strings.Count(string(text), "\ncpu"))
}

// closedLoop starts each caller's next call when its previous call returns. It returns the latencies.
func (l load) closedLoop(length time.Duration, call func(caller int)) []time.Duration {
	latencies := make([][]time.Duration, l.callers)
	var wait sync.WaitGroup
	end := time.Now().Add(length)
	for caller := range l.callers {
		wait.Go(func() {
			for begun := time.Now(); begun.Before(end); begun = time.Now() {
				call(caller)
				latencies[caller] = append(latencies[caller], time.Since(begun))
			}
		})
	}
	wait.Wait()
	return slices.Concat(latencies...)
}

// openLoop starts calls at even intervals, regardless of responses. It returns the latencies from the intended send times.
func (l load) openLoop(length time.Duration, call func(caller int)) []time.Duration {
	timer := newTimer()
	defer timer.Close()
	interval := time.Second / time.Duration(l.perSecond)
	latencies := make([]time.Duration, length/interval)
	begun := time.Now()
	timer.start(interval, interval)
	var wait sync.WaitGroup
	var due uint64
	for number := range latencies {
		if due == 0 {
			due = timer.wait()
		}
		due--
		wait.Go(func() {
			call(number)
			latencies[number] = time.Since(begun) - time.Duration(number+1)*interval
		})
	}
	wait.Wait()
	return latencies
}
