package member

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"
	"unsafe"
)

const (
	// isolatedVariable is set in a test process that has its own namespaces.
	isolatedVariable = "KONTIKI_TESTS_ARE_ISOLATED"
	// packetsDelayedMax bounds the packets that one direction of a link holds. Further packets are dropped.
	packetsDelayedMax = 4096
	// packetSizeMax is the MTU of the links.
	packetSizeMax = 1500
	// queueTimeMax is the buffer of a link with a rate limit. Packets that would wait longer are dropped.
	queueTimeMax = 100 * time.Millisecond
	// hostsMax is the number of subnets with four addresses in 198.18.0.0/16.
	hostsMax = 1 << 14
)

// hostCount numbers the hosts of this process.
var hostCount atomic.Int64

// RunIsolated runs the tests in new network and mount namespaces, which have no route to other machines. Call it from
// TestMain. It needs root.
func RunIsolated(m *testing.M) {
	if os.Getenv(isolatedVariable) != "" {
		Must(exec.Command("ip", "link", "set", "lo", "up").Output())
		os.Exit(m.Run())
	}
	// Clients would use a proxy for any address but the loopback's.
	environment := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return strings.HasSuffix(strings.ToLower(name), "_proxy")
	})
	words := append([]string{"unshare", "--net", "--mount"}, os.Args...)
	panic(syscall.Exec(Must(exec.LookPath("unshare")), words, append(environment, isolatedVariable+"=1")))
}

// Links routes the IP packets between the members of a cluster, and can drop or delay them. Unlike with Network, the members'
// TCP sees the faults: it retransmits, backs off and times out. It needs RunIsolated.
//
// Each member has a network namespace with two interfaces. Its peers are behind a TUN device that this process reads. Its
// clients are behind a veth pair, without faults.
type Links struct {
	t     testing.TB
	hosts []*host
	// directions is indexed by sender and receiver.
	directions [][]*direction
}

// Impairment is a fault of one direction of a link. A packet is dropped if any field drops it.
type Impairment struct {
	// Loss is the probability that a packet is dropped.
	Loss float64
	// Delay is added to each packet. Packets stay in order.
	Delay time.Duration
	// Jitter is the limit of a further, random delay.
	Jitter time.Duration
	// BitsPerSecond limits the rate, unless it is zero. All connections share one queue.
	BitsPerSecond int
	// SizeMax drops larger packets, unless it is zero.
	SizeMax int
	// OpenConnections drops the packets of connections that are open already, as a firewall does that has lost its state.
	OpenConnections bool
}

type host struct {
	peerIP, clientIP string
	// pid is that of a process that keeps the namespace.
	pid    int
	tunnel *os.File
}

type direction struct {
	receiver *os.File
	delayed  chan delayedPacket
	mutex    sync.Mutex
	// delayedCount includes the packet that has left the channel and is not due yet.
	delayedCount int
	impairments  []*activeImpairment
}

type activeImpairment struct {
	Impairment
	// newConnections has the pairs of ports whose handshake came after the impairment began.
	newConnections map[uint32]bool
	// idleAt is the time at which the queue of the rate limit becomes empty.
	idleAt time.Time
}

type delayedPacket struct {
	due   time.Time
	bytes []byte
}

// NewLinks returns the value of Options.Links for one cluster. All clusters have the same peer URLs, and so the same ids.
func NewLinks(t testing.TB, count int) *Links {
	t.Helper()
	if os.Getenv(isolatedVariable) == "" {
		t.Fatal("NewLinks needs RunIsolated in TestMain")
	}
	l := &Links{t: t, directions: make([][]*direction, count)}
	for number := range count {
		l.hosts = append(l.hosts, newHost(t, number))
	}
	for from := range l.hosts {
		for _, receiver := range l.hosts {
			d := &direction{receiver: receiver.tunnel, delayed: make(chan delayedPacket, packetsDelayedMax)}
			l.directions[from] = append(l.directions[from], d)
			go d.deliverDelayed()
		}
		go l.route(from)
	}
	return l
}

// Impair adds a fault to the packets from one member to another, until heal is called.
func (l *Links) Impair(from, to int, impairment Impairment) (heal func()) {
	d, active := l.directions[from][to], &activeImpairment{Impairment: impairment, newConnections: map[uint32]bool{}}
	d.mutex.Lock()
	defer d.mutex.Unlock()
	d.impairments = append(d.impairments, active)
	return func() {
		d.mutex.Lock()
		defer d.mutex.Unlock()
		d.impairments = slices.DeleteFunc(d.impairments, func(other *activeImpairment) bool { return other == active })
	}
}

// Cable creates two Ethernet devices, and passes the frames of each to the other with a fault in both directions.
func Cable(t testing.TB, ends [2]string, impairment Impairment) {
	const headerSize = 14
	devices := [2]*os.File{openTunnel(ends[0], syscall.IFF_TAP), openTunnel(ends[1], syscall.IFF_TAP)}
	for end, device := range devices {
		d := &direction{receiver: devices[1-end], delayed: make(chan delayedPacket, packetsDelayedMax)}
		d.impairments = []*activeImpairment{{Impairment: impairment, newConnections: map[uint32]bool{}}}
		t.Cleanup(func() { _ = device.Close() })
		go d.deliverDelayed()
		go func() {
			defer close(d.delayed)
			frame := make([]byte, headerSize+packetSizeMax)
			for size, err := device.Read(frame); err == nil; size, err = device.Read(frame) {
				d.send(frame[:size])
			}
		}()
	}
}

// Addresses returns a host's IP addresses: for the other hosts, and for this process.
func (l *Links) Addresses(number int) (peerIP, clientIP string) {
	return l.hosts[number].peerIP, l.hosts[number].clientIP
}

// Isolate drops all packets between a member and its peers, until heal is called.
func (l *Links) Isolate(number int) (heal func()) {
	var heals []func()
	for peer := range l.hosts {
		heals = append(heals, l.Impair(number, peer, Impairment{Loss: 1}), l.Impair(peer, number, Impairment{Loss: 1}))
	}
	return func() {
		for _, heal := range heals {
			heal()
		}
	}
}

// Unplug does the same, and also takes the link of the member's clients down.
func (l *Links) Unplug(number int) (heal func()) {
	set := func(state string) {
		words := append(l.hosts[number].launcher(), "ip", "link", "set", "clients", state)
		Must(exec.Command(words[0], words[1:]...).Output())
	}
	set("down")
	reconnect := l.Isolate(number)
	return func() {
		set("up")
		reconnect()
	}
}

// Reset aborts a member's connections with some peers, and returns their number. The member gets an error, and each peer
// a TCP reset.
func (l *Links) Reset(number int, peers ...int) int {
	var filters []string
	for _, peer := range peers {
		filters = append(filters, "dst "+l.hosts[peer].peerIP)
	}
	words := append(l.hosts[number].launcher(), "ss", "--kill", "--tcp", "--numeric", "--no-header", strings.Join(filters, " or "))
	out, err := exec.Command(words[0], words[1:]...).CombinedOutput()
	if err != nil {
		l.t.Errorf("%v: %v\n%s", words, err, out)
	}
	return strings.Count(string(out), "ESTAB")
}

// route forwards the packets of one member until its device is closed.
func (l *Links) route(from int) {
	const versionAndLength, protocolOffset, receiverOffset, headersSize = 0x45, 9, 19, 40
	packet := make([]byte, packetSizeMax)
	for {
		size, err := l.hosts[from].tunnel.Read(packet)
		if err != nil {
			break
		}
		// Only TCP over IPv4 without options passes.
		if size < headersSize || packet[0] != versionAndLength || packet[protocolOffset] != syscall.IPPROTO_TCP {
			continue
		}
		if to := int(packet[receiverOffset]) - 1; to >= 0 && to < len(l.hosts) {
			l.directions[from][to].send(packet[:size])
		}
	}
	for _, d := range l.directions[from] {
		close(d.delayed)
	}
}

func (d *direction) send(packet []byte) {
	d.mutex.Lock()
	defer d.mutex.Unlock()
	var delay time.Duration
	dropped := false
	for _, impairment := range d.impairments {
		wait, fits := impairment.enqueue(len(packet))
		dropped = impairment.drops(packet) || !fits || dropped
		delay += wait + impairment.Delay + rand.N(impairment.Jitter+1)
	}
	switch {
	case dropped || d.delayedCount == packetsDelayedMax:
	case delay == 0 && d.delayedCount == 0:
		// A write fails only at the end of the test.
		_, _ = d.receiver.Write(packet)
	default:
		d.delayedCount++
		d.delayed <- delayedPacket{time.Now().Add(delay), slices.Clone(packet)}
	}
}

func (d *direction) deliverDelayed() {
	for packet := range d.delayed {
		time.Sleep(time.Until(packet.due))
		d.mutex.Lock()
		_, _ = d.receiver.Write(packet.bytes)
		d.delayedCount--
		d.mutex.Unlock()
	}
}

// enqueue returns the time until a packet has passed the rate limit, and whether the queue has room for it.
func (i *activeImpairment) enqueue(size int) (wait time.Duration, fits bool) {
	if i.BitsPerSecond == 0 {
		return 0, true
	}
	now := time.Now()
	if wait = max(0, i.idleAt.Sub(now)); wait > queueTimeMax {
		return 0, false
	}
	wait += time.Duration(8*size) * time.Second / time.Duration(i.BitsPerSecond)
	i.idleAt = now.Add(wait)
	return wait, true
}

func (i *activeImpairment) drops(packet []byte) bool {
	const portsOffset, flagsOffset, synFlag = 20, 33, 0x02
	ports := binary.BigEndian.Uint32(packet[portsOffset:])
	if packet[flagsOffset]&synFlag != 0 {
		i.newConnections[ports] = true
	}
	return rand.Float64() < i.Loss || i.SizeMax > 0 && len(packet) > i.SizeMax || i.OpenConnections && !i.newConnections[ports]
}

func newHost(t testing.TB, number int) *host {
	t.Helper()
	keeper := exec.Command("sleep", "infinity")
	keeper.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
	Must(0, keeper.Start())
	serial := hostCount.Add(1) % hostsMax
	subnetIP := func(offset int64) string { return fmt.Sprintf("198.18.%d.%d", serial/64, serial%64*4+offset) }
	tunnel, veth := fmt.Sprint("peers", serial), fmt.Sprint("clients", serial)
	h := &host{peerIP: fmt.Sprint("192.0.2.", number+1), clientIP: subnetIP(2), pid: keeper.Process.Pid, tunnel: openTunnel(tunnel, syscall.IFF_TUN)}
	t.Cleanup(func() {
		_ = h.tunnel.Close()
		_ = keeper.Process.Kill()
		_ = keeper.Wait()
	})
	configure := func(launcher []string, commands string, arguments ...any) {
		words := append(launcher, "ip", "-batch", "-")
		cmd := exec.Command(words[0], words[1:]...)
		cmd.Stdin = strings.NewReader(fmt.Sprintf(commands, arguments...))
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("ip: %v\n%s", err, out)
		}
	}
	configure(nil, `link set %[1]s netns %[2]d
		link add %[3]s up type veth peer name clients netns %[2]d
		address add %[4]s/30 dev %[3]s`, tunnel, h.pid, veth, subnetIP(1))
	configure(h.launcher(), `link set lo up
		link set clients up
		address add %[1]s/30 dev clients
		link set %[2]s mtu %[3]d up
		address add %[4]s/24 dev %[2]s`, h.clientIP, tunnel, packetSizeMax, h.peerIP)
	return h
}

// launcher returns the words that run a command in the host's namespace.
func (h *host) launcher() []string {
	return []string{"nsenter", "--target", fmt.Sprint(h.pid), "--net", "--"}
}

// openTunnel creates a TUN or TAP device, which exists until the file is closed.
func openTunnel(name string, kind uint16) *os.File {
	const path = "/dev/net/tun"
	fd := Must(syscall.Open(path, syscall.O_RDWR|syscall.O_CLOEXEC|syscall.O_NONBLOCK, 0))
	// The layout of struct ifreq.
	request := struct {
		name  [syscall.IFNAMSIZ]byte
		flags uint16
		_     [22]byte
	}{flags: kind | syscall.IFF_NO_PI}
	copy(request.name[:], name)
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, uintptr(fd), syscall.TUNSETIFF, uintptr(unsafe.Pointer(&request))); errno != 0 {
		panic(fmt.Errorf("creating the TUN device %s: %w", name, errno))
	}
	return os.NewFile(uintptr(fd), path)
}
