package life

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"kontiki/tests/go/model"
	"kontiki/tests/member"
)

// fault is what goes wrong in a step.
type fault string

const (
	noFault fault = "no fault"
	// kill ends a command or a member with SIGKILL.
	kill        fault = "kill"
	removeFile  fault = "remove a file"
	shortenFile fault = "shorten a file"
	// swapFile replaces a file by one of the same kind from another member or backup.
	swapFile fault = "swap a file"
	// wrongCluster names an unrelated cluster in a flag.
	wrongCluster fault = "name the wrong cluster"
	// wrongHistory restores the source of a migration from an earlier snapshot, with the same ids.
	wrongHistory fault = "restore the source"
)

func (f fault) isDamage() bool { return f == removeFile || f == shortenFile || f == swapFile }

// awaitMoment returns at a drawn moment in the work of a process, at the latest when that exits or serves. It counts the
// changes of its output and of the files below a path, so the moment hardly depends on the speed of the machine.
func (l *life) awaitMoment(p *process, path string) {
	left, delay := 1+l.Random.IntN(6), time.Duration(l.Random.IntN(2000))*time.Microsecond
	l.note("  wait for %d signs of progress, and %v", left, delay)
	progress := func() string { return fmt.Sprint(filesBelow(path), p.output()) }
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	// A process may have no more to show, such as a follower that has caught up.
	const quietTicksMax = 300
	for last, quiet := progress(), 0; left > 0 && quiet < quietTicksMax && !p.hasExited(); quiet++ {
		<-tick.C
		if now := progress(); strings.Contains(now, member.ReadyLine) {
			break
		} else if now != last {
			last, left, quiet = now, left-1, 0
		}
	}
	<-time.After(delay)
}

// interrupt kills a process at a drawn moment.
func (l *life) interrupt(p *process, path string) {
	l.awaitMoment(p, path)
	l.note("  kill it")
	p.kill()
}

// interruptStart starts a member and kills it, once or twice.
func (l *life) interruptStart(n *node) {
	for range oneOf(l, 1, 2) {
		l.launch(n)
		l.interrupt(n.process, n.directory)
	}
}

// killDuring kills all members while a call is in flight, and returns its result.
func (l *life) killDuring(call func() error) error {
	result := make(chan error)
	go func() { result <- call() }()
	<-time.After(time.Duration(l.Random.IntN(3000)) * time.Microsecond)
	l.kill(l.cluster...)
	return <-result
}

// damage applies the step's fault to any file below a path.
func (l *life) damage(path string, donors ...string) (repair func()) {
	return l.damageFile(oneOf(l, l.drawFileOfEachKind(path)...), donors...)
}

// damageFile applies the step's fault. A swap takes a file below one of the donors. The result puts the original back.
func (l *life) damageFile(file string, donors ...string) (repair func()) {
	original := l.newPath("original")
	member.Must(0, os.Rename(file, original))
	switch size := member.Must(os.Stat(original)).Size(); l.fault {
	case removeFile:
		l.note("remove %s", file)
	case shortenFile:
		kept := max(0, oneOf(l, 0, size/2, size-1, l.Random.Int64N(min(size, 64<<10)+1)-1))
		l.note("shorten %s from %d to %d bytes", file, size, kept)
		copyFile(original, file, kept)
	default:
		donor := l.drawDonor(file, donors)
		l.note("replace %s by %s", file, donor)
		copyFile(donor, file, 1<<62)
	}
	return func() {
		l.note("put %s back", file)
		member.Must(0, os.MkdirAll(filepath.Dir(file), 0o700))
		member.Must(0, os.Rename(original, file))
	}
}

// drawFileOfEachKind prefers the last file of a kind, which is the newest.
func (l *life) drawFileOfEachKind(path string) (drawn []string) {
	kinds := map[string][]string{}
	for _, file := range filesBelow(path) {
		kinds[kindOf(file)] = append(kinds[kindOf(file)], file)
	}
	for _, kind := range model.SortedKeys(kinds) {
		files := kinds[kind]
		drawn = append(drawn, oneOf(l, oneOf(l, files...), files[len(files)-1]))
	}
	return drawn
}

// drawDonor returns a file of the same kind. If the donors have none, it takes one of the stranger, or any file of that.
func (l *life) drawDonor(file string, donors []string) string {
	alike := func(paths ...string) (files []string) {
		for _, path := range paths {
			files = append(files, filesBelow(path)...)
		}
		return slices.DeleteFunc(files, func(other string) bool { return kindOf(other) != kindOf(file) })
	}
	if files := alike(donors...); len(files) > 0 {
		return oneOf(l, files...)
	}
	stranger := l.strangerCluster()[0].directory
	if files := alike(stranger); len(files) > 0 {
		return oneOf(l, files...)
	}
	return oneOf(l, filesBelow(stranger)...)
}

// kindOf returns the extension of a file, or else the first word of its name.
func kindOf(file string) string {
	if extension := filepath.Ext(file); extension != "" {
		return extension
	}
	word, _, _ := strings.Cut(filepath.Base(file), "-")
	return word
}

// filesBelow returns a sorted list, without the files that a member has set aside. The path may be a file, or missing.
func filesBelow(path string) (files []string) {
	_ = filepath.WalkDir(path, func(file string, entry fs.DirEntry, err error) error {
		switch {
		case err != nil:
		case strings.HasPrefix(entry.Name(), "before-"):
			return fs.SkipDir
		case entry.Type().IsRegular():
			files = append(files, file)
		}
		return nil
	})
	return files
}

// hasData returns whether a file below a path is not empty.
func hasData(path string) bool {
	return slices.ContainsFunc(filesBelow(path), func(file string) bool { return member.Must(os.Stat(file)).Size() > 0 })
}

// copyFile copies the first bytes. The copy is empty if a running member has removed the file meanwhile.
func copyFile(from, to string, sizeMax int64) {
	target := member.Must(os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600))
	defer target.Close()
	if source, err := os.Open(from); err == nil {
		defer source.Close()
		member.Must(io.Copy(target, io.LimitReader(source, sizeMax)))
	}
}

// otherDirectories returns the data directories of all other members, also of the retired cluster.
func (l *life) otherDirectories(n *node) (directories []string) {
	for _, other := range slices.Concat(l.cluster, l.retired).without(n) {
		directories = append(directories, other.directory)
	}
	return directories
}

// strangerCluster returns a running cluster with other ids and data. It has a checkpoint, so it has each kind of file.
func (l *life) strangerCluster() cluster {
	if l.stranger != nil {
		return l.stranger
	}
	own, ownState := l.cluster, l.State
	defer func() { l.cluster, l.State = own, ownState }()
	l.cluster, l.State = cluster{l.newNode(l.kontiki)}, model.NewState()
	l.start(l.cluster...)
	for range oneOf(l, 1, 5, 25) {
		l.perform(model.Put("stranger", l.DrawValue(8)))
	}
	l.mustSucceed(l.command(asRoot(l.cluster, "ctl", "defrag", "--checkpoint")...))
	l.stranger, l.strangerState = l.cluster, l.State
	return l.stranger
}

// startDamaged damages the directory of a stopped member, and starts it. The member must serve the model, or else exit and
// serve it once the file is back. It must not exit if `kontiki verify` has found no loss.
func (l *life) startDamaged(n *node) {
	repair := l.damage(n.directory, l.otherDirectories(n)...)
	isVerified := l.succeeded(l.command("verify", "--data-dir", n.directory))
	l.launch(n)
	if l.servedState(n, l.State) != nil {
		return
	}
	if isVerified {
		l.fail("verify has found no fault, but the member does not start: %v", n.process)
	}
	repair()
	l.start(n)
}
