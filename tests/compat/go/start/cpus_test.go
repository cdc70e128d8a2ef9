//go:build root

package start

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

// TestFastCore: the shard runs on the only fast core of a mock sysfs, whichever CPU that is.
func TestFastCore(t *testing.T) {
	const cpus = "/sys/devices/system/cpu"
	list := regexp.MustCompile(`Cpus_allowed_list:.*`).Find(member.Must(os.ReadFile("/proc/self/status")))
	allowed := regexp.MustCompile(`\d+`).FindAllString(string(list), 2)
	for _, fast := range allowed {
		t.Run(fast, func(t *testing.T) {
			mock := t.TempDir()
			for _, cpu := range member.Must(filepath.Glob(cpus + "/cpu[0-9]*")) {
				directory, capacity := filepath.Join(mock, filepath.Base(cpu)), "400"
				if filepath.Base(cpu) == "cpu"+fast {
					capacity = "1024"
				}
				member.Must(0, errors.Join(os.Mkdir(directory, 0o755), os.WriteFile(directory+"/cpu_capacity", []byte(capacity), 0o644)))
			}
			member.Must(0, syscall.Mount(mock, cpus, "", syscall.MS_BIND, ""))
			t.Cleanup(func() { member.Must(0, syscall.Unmount(cpus, syscall.MNT_DETACH)) })
			m := member.Start(t, member.Subject(t), member.Options{})
			if !regexp.MustCompile(fmt.Sprintf(`"cpus":"\[%s\b`, fast)).MatchString(m.Log()) {
				t.Errorf("the shard is not on CPU %s", fast)
			}
		})
	}
}
