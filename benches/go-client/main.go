// Command go-client compares kontiki with etcd as the official Go client loads them: CPU time of the server and latency for
// each operation, in alternating runs.
//
//	cd benches/go-client && go run . -kontiki ../../target/dist/kontiki -etcd ../../target/etcd/newest/etcd
//
// The server runs on the first CPU, the client on the others. The operations:
//
//	put, get     200 callers over 20 connections, -keys keys that all exist
//	txn-mixed    the same callers; half of the transactions put a key and half read one
//	range        1,000 keys with their values; one caller for each connection
//	watch        a put until its event has reached 10 streams of 100 watches; the CPU time is that for one event
//	keep-alive   200 callers renew a lease each, with a stream for each renewal, as in etcd's benchmark
//	first page   500 keys and the total of -listed keys, as Kubernetes lists them; 4 callers
//	next page    the same behind the first page and at its revision, while 1,000 keys a second are written
package main

import (
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	valueBytes = 256
	pageKeys   = 500
	fillKeys   = 100
)

var (
	kontiki     = flag.String("kontiki", "", "path of kontiki")
	etcd        = flag.String("etcd", "", "path of etcd")
	dataDir     = flag.String("data-dir", os.TempDir(), "directory on a disk for the servers' data")
	pairs       = flag.Int("pairs", 5, "runs of each server")
	duration    = flag.Duration("duration", 3*time.Second, "time of each measurement")
	connections = flag.Int("connections", 20, "clients")
	callers     = flag.Int("callers", 200, "calls in flight")
	keys        = flag.Int("keys", 100_000, "keys for puts, gets and ranges; at least 1,000")
	secure      = flag.Bool("tls", false, "connect with TLS")
	listed      = flag.Int("listed", 1_000_000, "keys for the lists; 0: no lists")
)

// cost is what one operation takes.
type cost struct {
	cpu, p50, p99 time.Duration
}

type operation struct {
	name    string
	callers int
	call    func(ctx context.Context, client *clientv3.Client) error
}

func main() {
	flag.Parse()
	log.SetFlags(0)
	if *keys < rangeKeys {
		log.Fatalf("-keys must be at least %d", rangeKeys)
	}
	found := map[string][2][]cost{}
	var names []string
	for pair := range *pairs {
		for side, program := range []string{*kontiki, *etcd} {
			run(program, func(name string, cost cost) {
				log.Printf("pair %d, %s, %s: %v of server CPU, p50 %v, p99 %v", pair+1, filepath.Base(program), name, cost.cpu, cost.p50, cost.p99)
				if !slices.Contains(names, name) {
					names = append(names, name)
				}
				sides := found[name]
				sides[side] = append(sides[side], cost)
				found[name] = sides
			})
		}
	}
	fmt.Printf("%-12s %24s %24s %24s\n", "kontiki/etcd", "server CPU", "p50", "p99")
	for _, name := range names {
		fmt.Printf("%-12s", name)
		for _, figure := range []func(cost) time.Duration{
			func(cost cost) time.Duration { return cost.cpu },
			func(cost cost) time.Duration { return cost.p50 },
			func(cost cost) time.Duration { return cost.p99 },
		} {
			var ratios []float64
			for pair := range *pairs {
				ratios = append(ratios, float64(figure(found[name][0][pair]))/float64(figure(found[name][1][pair])))
			}
			slices.Sort(ratios)
			fmt.Printf("    %.3f (%.3f to %.3f)", ratios[len(ratios)/2], ratios[0], ratios[len(ratios)-1])
		}
		fmt.Println()
	}
}

// run starts a server on empty data, and reports the cost of each operation.
func run(program string, report func(string, cost)) {
	data, err := os.MkdirTemp(*dataDir, "go-client-")
	check(err)
	defer os.RemoveAll(data)
	address, encryption := "http://127.0.0.1:23797", (*tls.Config)(nil)
	if *secure {
		// The server signs its own certificate.
		address, encryption = "https://127.0.0.1:23797", &tls.Config{InsecureSkipVerify: true}
	}
	server := exec.Command("taskset", "-c", "0", program, "--data-dir", data, "--log-level", "error",
		"--listen-client-urls", address, "--advertise-client-urls", address, "--listen-peer-urls", "http://127.0.0.1:23798",
		"--initial-advertise-peer-urls", "http://127.0.0.1:23798", "--initial-cluster", "default=http://127.0.0.1:23798",
		"--quota-backend-bytes", "8000000000", fmt.Sprint("--auto-tls=", *secure))
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	// The signal comes when the thread that started the process ends.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	check(server.Start())
	defer func() {
		check(server.Process.Signal(syscall.SIGTERM))
		_ = server.Wait()
	}()
	var clients []*clientv3.Client
	for range *connections {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}, TLS: encryption, DialTimeout: 10 * time.Second})
		check(err)
		defer client.Close()
		clients = append(clients, client)
	}
	value := strings.Repeat("v", valueBytes)
	put := func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Put(ctx, key(rand.IntN(*keys)), value)
		return err
	}
	for {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		err := put(ctx, clients[0])
		cancel()
		if err == nil {
			break
		}
	}
	fill(clients, *keys, key, value)
	pid := server.Process.Pid
	report("put", measure(pid, clients, operation{"put", *callers, put}))
	report("get", measure(pid, clients, operation{"get", *callers, func(ctx context.Context, client *clientv3.Client) error {
		_, err := client.Get(ctx, key(rand.IntN(*keys)))
		return err
	}}))
	report("txn-mixed", mixedTransactions(pid, clients, value))
	report("range", ranges(pid, clients))
	report("watch", watches(pid, clients, value))
	report("keep-alive", keepAlives(pid, clients))
	if *listed > 0 {
		lists(pid, clients, report)
	}
}

func key(number int) string {
	return fmt.Sprintf("key/%08d", number)
}

// fill puts a value to the keys with numbers below a count.
func fill(clients []*clientv3.Client, count int, name func(int) string, value string) {
	ctx := context.Background()
	var next atomic.Int64
	var wait sync.WaitGroup
	for caller := range 2 * len(clients) {
		wait.Go(func() {
			for {
				first := int(next.Add(fillKeys)) - fillKeys
				if first >= count {
					return
				}
				var puts []clientv3.Op
				for number := first; number < min(first+fillKeys, count); number++ {
					puts = append(puts, clientv3.OpPut(name(number), value))
				}
				_, err := clients[caller%len(clients)].Txn(ctx).Then(puts...).Commit()
				check(err)
			}
		})
	}
	wait.Wait()
}

func lists(pid int, clients []*clientv3.Client, report func(string, cost)) {
	ctx := context.Background()
	value := strings.Repeat("v", 32)
	fill(clients, *listed, func(number int) string { return fmt.Sprintf("list/%08d", number) }, value)
	end := clientv3.GetPrefixRangeEnd("list/")
	page := func(from string, revision int64) func(context.Context, *clientv3.Client) error {
		return func(ctx context.Context, client *clientv3.Client) error {
			response, err := client.Get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
			if err != nil {
				return err
			}
			if len(response.Kvs) != pageKeys || !response.More || int(response.Count) < *listed-pageKeys {
				return fmt.Errorf("a page of %d keys, %d in all", len(response.Kvs), response.Count)
			}
			return nil
		}
	}
	first := page("list/", 0)
	report("first page", measure(pid, clients, operation{"first page", 4, first}))

	response, err := clients[0].Get(ctx, "list/", clientv3.WithRange(end), clientv3.WithLimit(pageKeys))
	check(err)
	behind := string(response.Kvs[len(response.Kvs)-1].Key) + "\x00"
	writing, stop := context.WithCancel(ctx)
	var wait sync.WaitGroup
	wait.Go(func() {
		ticks := time.NewTicker(time.Millisecond)
		defer ticks.Stop()
		for number := 0; writing.Err() == nil; number++ {
			<-ticks.C
			// New keys and changed ones among those that are listed.
			_, err := clients[0].Put(ctx, fmt.Sprintf("list/%08d/%d", rand.IntN(*listed), number%2), value)
			check(err)
		}
	})
	report("next page", measure(pid, clients, operation{"next page", 4, page(behind, response.Header.Revision)}))
	stop()
	wait.Wait()
}

// measure calls an operation for a while.
func measure(pid int, clients []*clientv3.Client, operation operation) cost {
	latencies := make([][]time.Duration, operation.callers)
	var wait sync.WaitGroup
	before, end := cpuTime(pid), time.Now().Add(*duration)
	for caller := range operation.callers {
		wait.Go(func() {
			client := clients[caller%len(clients)]
			for begun := time.Now(); begun.Before(end); begun = time.Now() {
				if err := operation.call(context.Background(), client); err != nil {
					log.Fatalf("%s: %v", operation.name, err)
				}
				latencies[caller] = append(latencies[caller], time.Since(begun))
			}
		})
	}
	wait.Wait()
	used := cpuTime(pid) - before
	all := slices.Concat(latencies...)
	slices.Sort(all)
	return cost{cpu: used / time.Duration(len(all)), p50: all[len(all)/2], p99: all[len(all)*99/100]}
}

// cpuTime is the time that all threads of a process have run. The counters of the whole process are only sampled.
func cpuTime(pid int) time.Duration {
	files, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
	check(err)
	var total int64
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			continue // The thread has ended.
		}
		time, err := strconv.ParseInt(strings.Fields(string(text))[0], 10, 64)
		check(err)
		total += time
	}
	return time.Duration(total)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
