// Command go-client compares kontiki with etcd, and with variants of itself, as the official Go client loads them: CPU time
// of the servers and latency for each operation. In each round, every side runs in turn on a fresh cluster.
//
//	cd benches/go-client && go run . -members 3 -kontiki ../../target/release/kontiki -etcd ../../target/etcd/newest/etcd
//
// The members of a cluster have default flags and are not pinned. Each client has all endpoints. All -keys keys exist
// before the first shape, and puts choose among them at random. The default shapes of a cluster:
//
//	paced        200 puts of 1 KiB a second from one client, open loop; latency counts from the intended send time
//	put1, get1   one caller; puts of 256 B, linearizable gets of one key
//	get200       200 callers over 20 clients; linearizable gets of one key
//	put8         8 callers with a client each; puts of 1 KiB
//	put200       200 callers over 20 clients; puts of 256 B
//
// Further shapes of a cluster:
//
//	leader-put, follower-put, leader-get, follower-get   200 calls a second at one member
//	put@3000, get@3000                                   like paced, with 256 B and at any rate
//	put-4k                                               200 callers put 4 KiB
//	get-beside-puts                                      about 200 linearizable gets a second, beside the puts of paced
//	leader-put8, and so on                               a default shape, over one connection to the leader
//	lease-get1, and so on                                a default shape, with lease reads; not beside etcd
//	watched                                              200 callers put 4 KiB, with -watchers and a compaction every 5 s
//	watched@250                                          the same from one client at any rate, open loop
//
// A single member runs on the first CPU; use taskset to run this program on the others. Its default shapes:
//
//	put, get     200 callers over 20 connections, -keys keys that all exist
//	txn-mixed    the same callers; half of the transactions put a key and half read one
//	range        1,000 keys with their values; one caller for each connection
//	watch        a put until its event has reached 10 streams of 100 watches; the CPU time is that for one event
//	keep-alive   200 callers renew a lease each, with a stream for each renewal, as in etcd's benchmark
//	lists        "first page": 500 keys and the total of -listed keys, as Kubernetes lists them; 4 callers
//	             "next page": the same behind the first page and at its revision, while 1,000 keys a second are written
package main

import (
	"cmp"
	"errors"
	"flag"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

var (
	kontiki     = flag.String("kontiki", "", "path of kontiki")
	etcd        = flag.String("etcd", "", "path of etcd; empty: no comparison with etcd")
	members     = flag.Int("members", 1, "members of each cluster")
	shapeNames  = flag.String("shapes", "", "shapes to run, separated by commas; the default depends on -members")
	csvPath     = flag.String("csv", "", "file for a row of each round, side and shape")
	warmUp      = flag.Duration("warm-up", 500*time.Millisecond, "time of load before each measurement")
	dataDir     = flag.String("data-dir", os.TempDir(), "directory on a disk for the servers' data")
	pairs       = flag.Int("pairs", 5, "rounds; each side runs once in a round")
	duration    = flag.Duration("duration", 3*time.Second, "time of each measurement")
	connections = flag.Int("connections", 20, "clients, unless the shape sets their number")
	callers     = flag.Int("callers", 200, "calls in flight, unless the shape sets their number")
	keys        = flag.Int("keys", 100_000, "keys for puts, gets and ranges; at least 1,000")
	secure      = flag.Bool("tls", false, "connect with TLS")
	securePeers = flag.Bool("peer-tls", false, "use TLS between members")
	watchers    = flag.Uint("watchers", 3, "watches of all keys in the shape watched, at the members in turn")
	allowTmpfs  = flag.Bool("allow-tmpfs", false, "accept a -data-dir in memory, as a stand-in for a disk with power-loss protection")
	roundTrip   = flag.Duration("round-trip", 0, "round trip to add between members")
	countsWith  = flag.String("counts", "", "library built from benches/copies.c; prints counts instead of times, for benches/counts")
	listed      = flag.Int("listed", 1_000_000, "keys for the lists; 0: no lists")
)

// side is a server program with its additional flags.
type side struct {
	name, program string
	flags         []string
}

func main() {
	// Members get their parent-death signal when the thread that started them exits.
	runtime.LockOSThread()
	log.SetFlags(0)
	sides := parseFlags()
	shapes := selectShapes()
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt, syscall.SIGTERM)
	go func() { fatalf("%v", <-interrupts) }()

	results := newResults(*csvPath)
	for round := range *pairs {
		for turn := range sides {
			// Each round begins with another side, because the place in a round affects the result.
			side := sides[(round+turn)%len(sides)]
			cluster := start(side, func(shape string, cost cost) { results.add(round+1, side.name, shape, cost) })
			fill(cluster.clients, *keys, key, valueBytes)
			cluster.settle()
			for _, shape := range shapes {
				shape(cluster)
			}
			cluster.stop()
		}
	}
	if *countsWith != "" {
		results.printCounts(sides)
	} else {
		results.print(sides)
	}
}

// parseFlags validates the command line and returns the sides: kontiki, etcd and the variants.
func parseFlags() []side {
	var variants []side
	flag.Func("variant", "a further side, as `'name=[program] [flags]'`; the default program is -kontiki; repeatable", func(text string) error {
		name, command, found := strings.Cut(text, "=")
		if !found || name == "" || name == "kontiki" || name == "etcd" || slices.ContainsFunc(variants, func(other side) bool { return other.name == name }) {
			return errors.New("expected a unique name and '=', as in written=--wal-write=written")
		}
		variant := side{name: name, flags: strings.Fields(command)}
		if len(variant.flags) > 0 && !strings.HasPrefix(variant.flags[0], "-") {
			variant.program, variant.flags = variant.flags[0], variant.flags[1:]
		}
		variants = append(variants, variant)
		return nil
	})
	flag.Parse()
	switch {
	case flag.NArg() > 0:
		fatalf("unexpected argument %q; quote a -variant that has several words", flag.Arg(0))
	case *kontiki == "":
		fatalf("-kontiki is required")
	case *keys < rangeKeys:
		fatalf("-keys must be at least %d", rangeKeys)
	case min(*members, *pairs, *connections, *callers) < 1 || *duration < 10*time.Millisecond:
		fatalf("-members, -pairs, -connections and -callers must be at least 1, and -duration at least 10ms")
	}
	sides := []side{{name: "kontiki"}}
	if *etcd != "" {
		sides = append(sides, side{name: "etcd", program: *etcd})
	}
	sides = append(sides, variants...)
	for index := range sides {
		program, err := exec.LookPath(cmp.Or(sides[index].program, *kontiki))
		check(err)
		sides[index].program = program
	}
	return sides
}

func check(err error) {
	if err != nil {
		fatalf("%v", err)
	}
}

// exiting is never unlocked, so that only the first error is printed.
var exiting sync.Mutex

// fatalf prints an error, removes the running cluster and exits.
func fatalf(format string, arguments ...any) {
	exiting.Lock()
	log.Printf(format, arguments...)
	if cluster := running.Load(); cluster != nil {
		cluster.remove()
	}
	os.Exit(1)
}
