package operate

import (
	"fmt"
	"net"
	"os"
	"regexp"
	"testing"

	"kontiki/tests/member"
)

// TestKeepalive: as with etcd, the kernel probes idle client connections, so those of vanished clients end.
func TestKeepalive(t *testing.T) {
	t.Parallel()
	for _, m := range member.Group(t, member.Options{}, member.Newest(t), member.Subject(t)) {
		connection := member.Must(net.Dial("tcp", m.Address))
		defer connection.Close()
		member.Must(fmt.Fprint(connection, "GET /version HTTP/1.1\r\nHost: h\r\n\r\n"))
		server, client := connection.RemoteAddr().(*net.TCPAddr).Port, connection.LocalAddr().(*net.TCPAddr).Port
		// The state 01 is "established", and the timer 02 is that of keepalive.
		probed := regexp.MustCompile(fmt.Sprintf(`:%04X \w+:%04X 01 \S+ 02:`, server, client))
		member.Await(t, func() error {
			if !probed.Match(member.Must(os.ReadFile("/proc/net/tcp"))) {
				return fmt.Errorf("%s has set no keepalive timer", m.Kind.Name)
			}
			return nil
		})
	}
}
