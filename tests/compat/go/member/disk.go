package member

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"
)

// The requests FIFREEZE and FITHAW of ioctl.
const freezeRequest, thawRequest = 0xC0045877, 0xC0045878

// Disk is a block device that can stall. It is a file in an outer file system, which Stall freezes. It needs root.
type Disk struct {
	t     testing.TB
	outer *os.File
}

// NewDisk puts a data directory on a new disk, until the end of the test. Call it from Options.Prepare.
func NewDisk(t testing.TB, directory string) *Disk {
	t.Helper()
	outer := mount(t, t.TempDir(), "3G")
	data := filepath.Join(mount(t, outer, "2G"), "data")
	Must(0, errors.Join(os.Mkdir(data, 0o700), os.Symlink(data, directory)))
	// A file system stays frozen if the test process is killed, and its writers cannot exit. This process thaws it then.
	guard := exec.Command("sh", "-c", `read -r _ || fsfreeze --unfreeze "$1"`, "sh", outer)
	guard.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	input := Must(guard.StdinPipe())
	Must(0, guard.Start())
	d := &Disk{t: t, outer: Must(os.Open(outer))}
	t.Cleanup(func() {
		_, _ = input.Write([]byte("\n"))
		_ = guard.Wait()
		_ = d.outer.Close()
	})
	return d
}

// Stall blocks all writes to the device for a duration, and returns afterwards. Calls must not overlap.
func (d *Disk) Stall(duration time.Duration) {
	defer d.Hang()()
	time.Sleep(duration)
}

// Hang blocks all writes to the device until the first call of resume.
func (d *Disk) Hang() (resume func()) {
	d.control(freezeRequest)
	return sync.OnceFunc(func() { d.control(thawRequest) })
}

func (d *Disk) control(request uintptr) {
	if _, _, errno := syscall.Syscall(syscall.SYS_IOCTL, d.outer.Fd(), request, 0); errno != 0 {
		d.t.Errorf("ioctl %#x on %s: %v", request, d.outer.Name(), errno)
	}
}

// mount makes a file system in a file of a directory, until the end of the test.
func mount(t testing.TB, directory, size string) string {
	t.Helper()
	image, path := filepath.Join(directory, "image"), t.TempDir()
	run(t, "mkfs.ext4", "-q", image, size)
	run(t, "mount", "-o", "loop,noinit_itable", image, path)
	t.Cleanup(func() { run(t, "umount", "--lazy", path) })
	return path
}

func run(t testing.TB, words ...string) {
	t.Helper()
	if out, err := exec.Command(words[0], words[1:]...).CombinedOutput(); err != nil {
		t.Fatalf("%v: %v\n%s", words, err, out)
	}
}
