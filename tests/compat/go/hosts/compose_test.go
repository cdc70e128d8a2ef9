//go:build hosts

package hosts

import (
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/net/dns/dnsmessage"

	"kontiki/tests/member"
)

type service struct {
	Command     []string
	Environment map[string]string
	Healthcheck struct{ Test []string }
	Volumes     []struct{ Target string }
}

// testCompose: the services of compose.yaml, each in a network namespace, find each other by DNS and survive a restart.
func testCompose(t *testing.T, own image) {
	if version, _ := try("docker-compose", "version", "--short"); version == "" || strings.HasPrefix(version, "1.") {
		t.Fatal("docker-compose 2 or later is missing: install it, for example from conda-forge")
	}
	services := parse[struct{ Services map[string]service }](
		run(t, "docker-compose", "--file", deployTools+"compose.yaml", "config", "--format", "json")).Services
	run(t, "sh", "-ec", "ip link add hub up type bridge; ip address add 10.0.0.254/24 dev hub")
	t.Cleanup(func() { run(t, "ip", "link", "delete", "hub") })
	containers, addresses := map[string]*container{}, map[string]net.IP{}
	for name, service := range services {
		if _, ok := own.Volumes[service.Volumes[0].Target]; !ok {
			t.Fatalf("the volume of %s is not that of the image", name)
		}
		c, address := newContainer(t, own), net.IPv4(10, 0, 0, byte(1+len(containers)))
		containers[name], addresses[name+"."], c.network = c, address, connectedNetwork(t, address)
		c.Env = slices.Clone(c.Env)
		for variable, value := range service.Environment {
			c.Env = append(c.Env, variable+"="+value)
		}
		c.writeEtc("resolv.conf", "nameserver 10.0.0.254\n")
		c.writeEtc("hosts", address.String()+" only-in-hosts\n")
	}
	// A static program must not try to load modules.
	containers["m1"].writeEtc("nsswitch.conf", "hosts: myhostname [UNAVAIL=return] files dns\n")
	serveNames(t, "10.0.0.254:53", addresses)

	for round := range 2 {
		var stops []func()
		for name, c := range containers {
			stops = append(stops, c.start(slices.Concat(own.Entrypoint, services[name].Command)...))
		}
		for name, c := range containers {
			c.await(services[name].Healthcheck.Test[1:]...)
			c.await("etcdctl", "--endpoints=only-in-hosts:2379", "put", fmt.Sprint(name, round), "kept")
			contains(t, c.await("/usr/bin/kontiki", "ctl", "--endpoints=m2:2379", "get", name+"0"), "kept")
			metricsAs := func(host string) string {
				return run(t, "curl", "--noproxy", "*", "--header", "Host: "+host, "http://"+addresses[name+"."].String()+":2379/metrics")
			}
			contains(t, metricsAs(name), `backend="epoll`)
			contains(t, metricsAs("rebound.example"), "--host-whitelist")
		}
		contains(t, containers["m1"].await("etcdctl", "endpoint", "health", "--cluster"), "m1:2379", "m2:2379", "m3:2379")
		for _, stop := range stops {
			stop()
		}
	}
}

// connectedNetwork returns a process that holds a network namespace with an address on the bridge.
func connectedNetwork(t *testing.T, address net.IP) int {
	holder := exec.Command("sleep", "infinity")
	holder.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	member.Must(0, holder.Start())
	t.Cleanup(func() {
		_ = holder.Process.Kill()
		_ = holder.Wait()
	})
	run(t, "sh", "-ec", `ip link add "to$0" up master hub type veth peer eth0 netns "$0"
		nsenter --net --target "$0" sh -ec "ip address add $1/24 dev eth0; ip link set eth0 up; ip link set lo up"`,
		fmt.Sprint(holder.Process.Pid), address.String())
	return holder.Process.Pid
}

// serveNames is a DNS server for some IPv4 addresses.
func serveNames(t *testing.T, listen string, addresses map[string]net.IP) {
	socket := member.Must(net.ListenPacket("udp", listen))
	t.Cleanup(func() { _ = socket.Close() })
	go func() {
		for buffer := make([]byte, 1500); ; {
			size, client, err := socket.ReadFrom(buffer)
			if err != nil {
				return
			}
			var message dnsmessage.Message
			member.Must(0, message.Unpack(buffer[:size]))
			question := message.Questions[0]
			message.Response, message.RecursionAvailable = true, true
			if address, ok := addresses[question.Name.String()]; !ok {
				message.RCode = dnsmessage.RCodeNameError
			} else if question.Type == dnsmessage.TypeA {
				message.Answers = []dnsmessage.Resource{{
					Header: dnsmessage.ResourceHeader{Name: question.Name, Class: question.Class},
					Body:   &dnsmessage.AResource{A: [4]byte(address.To4())},
				}}
			}
			_, _ = socket.WriteTo(member.Must(message.Pack()), client)
		}
	}()
}
