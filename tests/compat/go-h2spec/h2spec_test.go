// Package h2spec runs the conformance cases of h2spec against a member's client port.
//
// Cases that fail have a row with the reason in a table. The test fails for a failed case without a row, and for a row whose
// case passes. With KONTIKI_BIN set to an etcd, the test lists what etcd fails: 31 cases in 3.7.4.
package h2spec

import (
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/summerwind/h2spec/config"
	"github.com/summerwind/h2spec/generic"
	"github.com/summerwind/h2spec/hpack"
	"github.com/summerwind/h2spec/http2"
	"github.com/summerwind/h2spec/spec"

	"kontiki/tests/member"
)

const (
	// casesMin is the least number of cases in h2spec.
	casesMin = 146
	// inParallel is the number of cases at a time. Most of their time is waiting.
	inParallel = 8
	// silence is the wait for a response that may not come.
	silence = 2 * time.Second
	// attempts for a case that should pass. Some have a race between their frames and the response.
	attempts = 3
)

// row is a case that fails.
type row struct {
	reason string
	// races is set for a case that sometimes passes.
	races bool
}

// failing are the cases that fail, by their names in h2spec's command line.
var failing = map[string]row{
	"http2/3.5/2":   {reason: "the port also serves HTTP/1.1, whose error response h2spec takes for a damaged frame"},
	"http2/5.1.2/1": {reason: "responses end the streams before there are too many", races: true},
}

// TestConformance: exactly the cases in the table fail.
func TestConformance(t *testing.T) {
	target := settings(t, member.Start(t, member.Subject(t), member.Options{}))
	all := make(map[string]*spec.TestCase)
	for _, group := range []*spec.TestGroup{generic.Spec(), http2.Spec(), hpack.Spec()} {
		collect(group, all)
	}
	if len(all) < casesMin {
		t.Errorf("h2spec has %d cases, want at least %d", len(all), casesMin)
	}
	for id := range failing {
		if all[id] == nil {
			t.Errorf("%s is in the table, but not in h2spec", id)
		}
	}

	var group sync.WaitGroup
	slots := make(chan struct{}, inParallel)
	for _, id := range slices.Sorted(maps.Keys(all)) {
		slots <- struct{}{}
		group.Go(func() {
			defer func() { <-slots }()
			judge(t, id, all[id], target)
		})
	}
	group.Wait()
	fmt.Printf("h2spec: %d of %d cases fail\n", len(failing), len(all))
}

func settings(t *testing.T, m *member.Member) config.Config {
	t.Helper()
	host, digits, err := net.SplitHostPort(m.Address)
	if err != nil {
		t.Fatal(err)
	}
	port, err := strconv.Atoi(digits)
	if err != nil {
		t.Fatal(err)
	}
	return config.Config{Host: host, Port: port, Path: "/", Timeout: silence, MaxHeaderLen: 4000, Strict: true}
}

func collect(group *spec.TestGroup, into map[string]*spec.TestCase) {
	for i, one := range slices.Concat(group.Tests, group.StrictTests) {
		into[fmt.Sprintf("%s/%d", group.ID(), i+1)] = one
	}
	for _, inner := range group.Groups {
		collect(inner, into)
	}
}

// judge runs a case and compares the result with the table.
func judge(t *testing.T, id string, one *spec.TestCase, target config.Config) {
	row, expected := failing[id]
	err := run(one, target)
	for again := 1; err != nil && !expected && again < attempts; again++ {
		err = run(one, target)
	}
	switch {
	case err != nil && !expected:
		t.Errorf("%s: %s: %s\nexpected one of, and at last what came:\n%v", id, one.Desc, one.Requirement, err)
	case err == nil && expected && !row.races:
		t.Errorf("%s: %s: passes, so remove it from the table", id, one.Desc)
	}
}

// run returns nil for a case that passes. A skipped case has not passed.
func run(one *spec.TestCase, target config.Config) error {
	conn, err := spec.Dial(&target)
	if err != nil {
		return err
	}
	defer conn.Close()
	return one.Run(&target, conn)
}
