package model

import (
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"testing"
)

// SeedsVariable selects other seeds than a test's defaults, as FROM..TO or as one number.
const SeedsVariable = "KONTIKI_LIFE_SEEDS"

func Seeds(t *testing.T, defaults ...uint64) (seeds []uint64) {
	text := os.Getenv(SeedsVariable)
	if text == "" {
		return defaults
	}
	if !strings.Contains(text, "..") {
		text += ".." + text
	}
	var first, last uint64
	if _, err := fmt.Sscanf(text, "%d..%d", &first, &last); err != nil || first > last {
		t.Fatalf("%s must be a seed, or a range such as 1..300", SeedsVariable)
	}
	for seed := first; seed <= last; seed++ {
		seeds = append(seeds, seed)
	}
	return seeds
}

// Generator draws operations that are valid in State.
type Generator struct {
	Random *rand.Rand
	State  *State
	// serial is the last number that was given to a name or a lease.
	serial int
}

func (g *Generator) NextSerial() int {
	g.serial++
	return g.serial
}

func (g *Generator) OneIn(count int) bool { return g.Random.IntN(count) == 0 }

func OneOf[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }
