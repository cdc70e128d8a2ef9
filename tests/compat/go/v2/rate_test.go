package v2

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"kontiki/tests/member"
)

// BenchmarkRates measures sets and gets of 100 bytes on a lone member, with 64 connections and 1,000 keys.
func BenchmarkRates(b *testing.B) {
	for _, m := range member.Group(b, enabled, member.Older(b), member.Subject(b)) {
		for _, request := range []string{"PUT /keys/%d value=" + strings.Repeat("v", 100), "GET /keys/%d"} {
			b.Run(m.Kind.Name+" "+request[:3], func(b *testing.B) {
				var count atomic.Int64
				before := cpuSeconds(m)
				b.SetParallelism(max(1, 64/runtime.GOMAXPROCS(0)))
				b.RunParallel(func(calls *testing.PB) {
					for calls.Next() {
						if err := succeeds(m.URL(), fmt.Sprintf(request, count.Add(1)%1000)); err != nil {
							b.Error(err)
						}
					}
				})
				b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "calls/s")
				b.ReportMetric(1e6*(cpuSeconds(m)-before)/float64(b.N), "server-µs/call")
			})
		}
	}
}

func cpuSeconds(m *member.Member) float64 {
	const ticksPerSecond = 100
	fields := strings.Fields(string(member.Must(os.ReadFile(fmt.Sprintf("/proc/%d/stat", m.Pid())))))
	return float64(member.Must(strconv.Atoi(fields[13]))+member.Must(strconv.Atoi(fields[14]))) / ticksPerSecond
}
