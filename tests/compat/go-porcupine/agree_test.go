// Package porcupine_test cross-checks `kontiki-load check` with Porcupine, an independent linearizability checker.
// Ours orders writes by their revisions; Porcupine searches all orders. KONTIKI_LOAD_BIN names the program.
package porcupine_test

import (
	"cmp"
	"errors"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"

	"github.com/anishathalye/porcupine"
)

const (
	keys       = 3
	clients    = 4
	operations = 24
	seeds      = 50
)

// kind has the numbers of requests in a record.
type kind byte

const (
	put kind = iota
	get
	remove
	swap
)

type request struct {
	kind     kind
	key      int
	value    uint64
	expected int64 // Modification revision that a swap compares with.
}

// version is the state of a key; all zero for a missing key.
type version struct {
	created, modified, version int64
	value                      uint64
}

type response struct {
	unknown  bool // Set without a response: the request may take effect at any later time, or never.
	revision int64
	changed  bool
	found    version
}

type operation struct {
	client            int
	invoked, returned int64
	request           request
	response          response
}

// store is the sequential specification.
type store struct {
	revision int64
	keys     [keys]version
}

func (s store) apply(in request) (store, response) {
	var out response
	key := &s.keys[in.key]
	switch {
	case in.kind == get:
		out.found = *key
	case in.kind == remove && key.version > 0:
		s.revision++
		*key, out.changed = version{}, true
	case in.kind == put || in.kind == swap && key.modified == in.expected:
		s.revision++
		*key, out.changed = version{cmp.Or(key.created, s.revision), s.revision, key.version + 1, in.value}, true
	}
	out.revision = s.revision
	return s, out
}

func linearizable(history []operation) bool {
	model := porcupine.Model{
		Init: func() any { return store{revision: 1} },
		Step: func(state, in, out any) (bool, any) {
			next, expected := state.(store).apply(in.(request))
			return out.(response).unknown || out.(response) == expected, next
		},
	}
	var converted []porcupine.Operation
	for _, op := range history {
		if op.response.unknown {
			op.returned = math.MaxInt64
		}
		converted = append(converted, porcupine.Operation{
			ClientId: op.client, Input: op.request, Call: op.invoked, Output: op.response, Return: op.returned,
		})
	}
	return porcupine.CheckOperations(model, converted)
}

var nothingOpen = regexp.MustCompile(`(?m)^unsettled revisions +0\nnot judged +0$`)

// check runs our checker. Its verdict is complete unless unanswered writes have left judgements open.
func check(t *testing.T, history []operation) (clean, complete bool) {
	t.Helper()
	program := os.Getenv("KONTIKI_LOAD_BIN")
	if program == "" {
		t.Fatal("set KONTIKI_LOAD_BIN to the path of kontiki-load")
	}
	file := filepath.Join(t.TempDir(), "history.record")
	if err := os.WriteFile(file, encode(history), 0o600); err != nil {
		t.Fatal(err)
	}
	output, err := exec.Command(program, "check", file).Output()
	// An unreadable record also exits with 1, but says why on stderr.
	var exit *exec.ExitError
	if err != nil && (!errors.As(err, &exit) || exit.ExitCode() != 1 || len(exit.Stderr) > 0) {
		t.Fatalf("kontiki-load check: %v: %+v", err, exit)
	}
	return err == nil, nothingOpen.Match(output)
}

// generate returns a linearizable history of overlapping operations.
func generate(random *rand.Rand, unknownPercent int) []operation {
	state := store{revision: 1}
	var history []operation
	for number := range operations {
		in := request{kind: kind(random.IntN(4)), key: random.IntN(keys), value: uint64(1 + number)}
		in.expected = state.keys[in.key].modified + int64(random.IntN(4)/3)
		next, out := state.apply(in)
		out.unknown = random.IntN(100) < unknownPercent
		if !out.unknown || random.IntN(2) == 0 {
			state = next
		}
		at := int64(100 + 10*number)
		history = append(history, operation{number % clients, at - random.Int64N(20), at + random.Int64N(20), in, out})
	}
	return history
}

// edits change one answered operation. Some results are still linearizable.
var edits = map[string]func(op *operation){
	"older revision": func(op *operation) { op.response.revision-- },
	"newer revision": func(op *operation) { op.response.revision++ },
	"earlier":        func(op *operation) { op.invoked, op.returned = op.invoked-40, op.returned-40 },
	"later":          func(op *operation) { op.invoked, op.returned = op.invoked+40, op.returned+40 },
	"other key":      func(op *operation) { op.request.key = (op.request.key + 1) % keys },
	"no response":    func(op *operation) { op.response.unknown = true },
	"other value": func(op *operation) {
		op.request.value += 100
		if op.response.found.version > 0 {
			op.response.found.value++
		}
	},
	"other result": func(op *operation) {
		op.response.found = version{}
		if op.request.kind == remove || op.request.kind == swap {
			op.response.changed = !op.response.changed
		}
	},
}

// TestCheckersAgree requires the same verdict from both checkers. Only where ours says that it has left judgements
// open may it accept a history that Porcupine rejects.
func TestCheckersAgree(t *testing.T) {
	agreed := map[bool]int{}
	open := 0
	for seed := range uint64(seeds) {
		random := rand.New(rand.NewPCG(seed, 1))
		valid := generate(random, int(seed%2)*15)
		if clean, _ := check(t, valid); !clean || !linearizable(valid) {
			t.Fatalf("seed %d: a linearizable history was rejected (ours accepts: %v): %+v", seed, clean, valid)
		}
		at := random.IntN(operations)
		for name, edit := range edits {
			history := slices.Clone(valid)
			edit(&history[at])
			expected := linearizable(history)
			switch clean, complete := check(t, history); {
			case clean == expected:
				agreed[clean]++
			case clean && !complete:
				open++
			default:
				t.Errorf("seed %d, %s of operation %d: Porcupine accepts: %v, ours: %v\n%+v", seed, name, at, expected, clean, history)
			}
		}
	}
	t.Logf("both accept %d edited histories, both reject %d, ours leaves %d open", agreed[true], agreed[false], open)
	if min(agreed[true], agreed[false]) < seeds || open > agreed[false]/10 {
		t.Error("the edits do not cover both verdicts")
	}
}
