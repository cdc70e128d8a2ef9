package member

import (
	"cmp"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"testing"
)

// Gateway is a running TCP gateway, of Kontiki or of etcd. The methods of Member control its process.
type Gateway struct {
	*Member
	t       testing.TB
	metrics string
}

// StartGateway starts `gateway start` on the loopback interface, and waits until it listens.
func StartGateway(t testing.TB, kind Kind, endpoints []string, flags ...string) *Gateway {
	t.Helper()
	return startGateway(t, kind, nil, "", endpoints, flags)
}

// StartGateway starts a gateway on a host of its own, so that its links to the members can have faults.
func (l *Links) StartGateway(number int, kind Kind, endpoints []string, flags ...string) *Gateway {
	return startGateway(l.t, kind, l.hosts[number].launcher(), l.hosts[number].clientIP, endpoints, flags)
}

func startGateway(t testing.TB, kind Kind, launcher []string, ip string, endpoints, flags []string) *Gateway {
	t.Helper()
	free := func() string {
		loopback, port, _ := net.SplitHostPort(FreeAddress(t))
		return net.JoinHostPort(cmp.Or(ip, loopback), port)
	}
	g := &Gateway{&Member{Kind: kind, Address: free()}, t, free()}
	arguments := []string{"gateway", "start", "--listen-addr", g.Address}
	if endpoints != nil {
		arguments = append(arguments, "--endpoints", strings.Join(endpoints, ","))
	}
	if !kind.isEtcd() {
		arguments = append(arguments, "--metrics-addr", g.metrics)
	}
	g.process = &process{member: g.Member, dir: t.TempDir(), launcher: launcher, arguments: append(arguments, flags...)}
	g.process.start(t)
	t.Cleanup(func() {
		if g.Stop(t); !kind.isEtcd() && g.process.exit != nil {
			t.Errorf("the gateway has exited with %v", g.process.exit)
		}
		if t.Failed() {
			t.Logf("%v\n%s", g.process.arguments, g.Log())
		}
	})
	g.AwaitLog(t, "ready to proxy client requests", func() {})
	return g
}

// Page returns the status and the body of one of the gateway's own pages.
func (g *Gateway) Page(path string) (int, string) {
	response := Must(http.Get("http://" + g.metrics + path))
	defer response.Body.Close()
	return response.StatusCode, string(Must(io.ReadAll(response.Body)))
}

// Sum adds up the samples of kontiki_gateway_NAME that have all these label values.
func (g *Gateway) Sum(name string, values ...string) float64 {
	_, page := g.Page("/metrics")
	if !strings.Contains(page, "# TYPE kontiki_gateway_"+name+" ") {
		g.t.Fatalf("the gateway has no metric %s", name)
	}
	return SumSamples(page, "kontiki_gateway_"+name, values...)
}

// AwaitSum waits until Sum has a result.
func (g *Gateway) AwaitSum(expected int, name string, values ...string) {
	g.t.Helper()
	Await(g.t, func() error {
		if found := g.Sum(name, values...); found != float64(expected) {
			return fmt.Errorf("%s %q is %v, and not %d", name, values, found, expected)
		}
		return nil
	})
}

// SumSamples adds up the samples of a metric that have all these label values.
func SumSamples(page, name string, values ...string) (sum float64) {
	for line := range strings.SplitSeq(page, "\n") {
		matches := strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{")
		for _, value := range values {
			matches = matches && strings.Contains(line, strconv.Quote(value))
		}
		if matches {
			sum += Must(strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64))
		}
	}
	return sum
}
