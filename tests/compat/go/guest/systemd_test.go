//go:build guest

package guest

import (
	"fmt"
	"testing"

	"kontiki/tests/member"
)

// TestSystemd: a member of the package, and then a deployed member, return with their data after a reboot and after a reset.
// The deployed one also starts when its disk is mounted late.
func TestSystemd(t *testing.T) {
	system := host(t, tools+"fetch-guest", "system")
	deb := host(t, tools+"deploy/make-deb", member.Subject(t).Binary, t.TempDir())
	for _, kernel := range kernels {
		t.Run(kernel, func(t *testing.T) {
			g := machine{
				kernel:      kernel,
				commandLine: "system=/dev/vda net.ifnames=0 systemd.default_timeout_start_sec=600 systemd.mask=getty.target",
				files:       []string{deb},
				drives:      []string{"snapshot=on,file=" + system},
			}.boot(t)
			t.Cleanup(func() {
				if t.Failed() {
					t.Log(g.run(t, "journalctl --lines 40 --output cat"))
				}
			})
			reboot := func(command string) {
				t.Helper()
				const bootID = "cat /proc/sys/kernel/random/boot_id"
				before := g.run(t, bootID)
				member.Must(fmt.Fprintln(g.commands, command))
				g.awaitBoot(t)
				if g.run(t, bootID) == before {
					t.Fatal("the guest has not rebooted")
				}
			}
			restart := func(command string) {
				t.Helper()
				reboot(command)
				g.await(t, "systemctl is-active kontiki")
			}
			g.await(t, "systemctl is-active dev-nvme0n1.device")
			g.run(t, `echo 127.0.0.1 localhost >/etc/hosts
				echo /dev/nvme0n1 /var/lib/kontiki ext4 x-systemd.device-timeout=600 >>/etc/fstab
				mount --mkdir /var/lib/kontiki
				dpkg --install /root/*.deb
				systemctl enable --now kontiki`)
			g.await(t, "kontiki ctl put key packaged")
			restart("systemctl reboot")
			g.await(t, "kontiki ctl get key | grep packaged")

			// The guest deploys to itself.
			const deploy = "/root/kontiki deploy /root/inventory.yaml"
			g.run(t, `cd /root; cp /usr/bin/kontiki .; dpkg --purge kontiki; rm -r /var/lib/kontiki/data
				mkdir -p .ssh; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519; cp .ssh/id_ed25519.pub .ssh/authorized_keys
				printf '%s\n' 'StrictHostKeyChecking accept-new' 'KexAlgorithms curve25519-sha256' >.ssh/config
				echo "{cluster: test, package: $(echo *.deb), preflight-fix: true, hosts: [{name: a, address: 10.0.2.15}]}" >inventory.yaml`)
			g.await(t, "systemctl is-active ssh")
			g.run(t, deploy+" --apply")
			const ctl = "cd /root/test.pki; kontiki ctl --endpoints https://10.0.2.15:2379 --cacert ca.crt --cert root.pem --key root.pem "
			// The operator's files would be on another machine.
			g.run(t, "find /root -exec sync {} +")
			for number, command := range []string{"echo b >/proc/sysrq-trigger", "systemctl reboot"} {
				g.await(t, fmt.Sprint(ctl, "put key deployed", number))
				restart(command)
				g.await(t, fmt.Sprint(ctl, "get key | grep deployed", number))
			}
			// The data disk is missing at the boot, and is mounted by hand later.
			g.run(t, "sed -i 's|^/dev/nvme0n1 .*|/dev/late /var/lib/kontiki ext4 nofail,x-systemd.device-timeout=5|' /etc/fstab; sync")
			reboot("systemctl reboot")
			g.await(t, "journalctl --boot --output cat | grep 'Dependency failed for kontiki.service'")
			g.run(t, "! systemctl is-active kontiki; ls /var/lib/kontiki/data 2>&1 | grep 'No such'; mount /dev/nvme0n1 /var/lib/kontiki")
			g.await(t, fmt.Sprint(ctl, "get key | grep deployed"))
			contains(t, g.run(t, "journalctl --boot --unit kontiki --output cat"), "huge pages")
			g.await(t, "systemctl is-active ssh")
			contains(t, g.run(t, deploy), "Nothing to do")
		})
	}
}
