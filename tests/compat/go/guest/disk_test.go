//go:build guest

package guest

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"kontiki/tests/member"
)

const (
	sectorBytes = 512
	pageBytes   = 4096
	diskBytes   = 1 << 30
)

// image is the content of a disk. Pages never change, so copies share them. A nil page has zeros.
type image []*[pageBytes]byte

var zeros [pageBytes]byte

func (i image) page(offset int) *[pageBytes]byte {
	if page := i[offset/pageBytes]; page != nil {
		return page
	}
	return &zeros
}

func (i image) read(offset, size int) (parts net.Buffers) {
	for size > 0 {
		part := i.page(offset)[offset%pageBytes:]
		part = part[:min(size, len(part))]
		parts, offset, size = append(parts, part), offset+len(part), size-len(part)
	}
	return parts
}

func (i image) write(w write) {
	for len(w.data) > 0 {
		page := *i.page(w.offset)
		size := copy(page[w.offset%pageBytes:], w.data)
		i[w.offset/pageBytes] = nil
		if page != zeros {
			i[w.offset/pageBytes] = new(page)
		}
		w = write{w.offset + size, w.data[size:]}
	}
}

type write struct {
	offset int
	data   []byte
}

func (w write) isCommit() bool        { return bytes.HasPrefix(w.data, []byte("KTKCOMIT")) }
func (w write) isSegmentHeader() bool { return bytes.HasPrefix(w.data, []byte("KTKWALSG")) }
func (w write) isCheckpoint() bool    { return bytes.HasPrefix(w.data[16:], []byte("KTKCHKPT")) }

// disk has a volatile write cache.
type disk struct {
	// visible is durable with the unflushed writes applied.
	durable, visible image
	unflushed        []write
}

func (d *disk) load(content image) {
	*d = disk{durable: slices.Clone(content), visible: slices.Clone(content)}
}

// damage says what a cut has done to unflushed writes. Only sectors that a write changes count.
type damage struct{ dropped, torn, tornCommit bool }

// afterCut returns a content that a power cut may leave now.
func (d *disk) afterCut(random *rand.Rand, done *damage) image {
	content := slices.Clone(d.durable)
	for _, w := range d.unflushed {
		// File systems rely on whole blocks of metadata, so only the member's own writes tear inside a page.
		unit := pageBytes
		if (w.isCommit() || w.isSegmentHeader() || w.isCheckpoint()) && random.IntN(4) > 0 {
			unit = sectorBytes
		}
		pattern, point := random.IntN(6), random.IntN(len(w.data))
		var hasKept, hasLost bool
		for start, end := 0, 0; start < len(w.data); start = end {
			end = min(len(w.data), start+unit-(w.offset+start)%unit)
			part := write{w.offset + start, w.data[start:end]}
			if bytes.Equal(part.data, content.read(part.offset, end-start)[0]) {
				continue
			}
			// Nothing, all, the beginning, the end, all but one unit, or any units.
			if []bool{false, true, end <= point, end > point, end <= point || start > point, random.IntN(2) == 0}[pattern] {
				content.write(part)
				hasKept = true
			} else {
				hasLost = true
			}
		}
		done.dropped = done.dropped || hasLost && !hasKept
		done.torn = done.torn || hasLost && hasKept
		done.tornCommit = done.tornCommit || hasLost && hasKept && w.isCommit()
	}
	return content
}

// rack serves a disk for each member to QEMU, by the NBD protocol. Its lock stops all disks.
//
// The guest sees them as virtio disks. QEMU's NVMe ignores the FUA bit of a write, so a cut would drop what a real disk keeps.
type rack struct {
	sync.Mutex
	disks [membersMax]disk
	// drives has QEMU's options for the disks.
	drives []string
	// beforeFlush is called with the lock held.
	beforeFlush func(*disk)
	// While failsFlushes is set, each flush returns EIO.
	failsFlushes atomic.Bool
}

func newRack(t *testing.T) *rack {
	// The path of t.TempDir may be too long for a socket.
	r, directory := &rack{}, member.Must(os.MkdirTemp("", "rack"))
	t.Cleanup(func() { _ = os.RemoveAll(directory) })
	r.wipe()
	for number := range r.disks {
		path := fmt.Sprint(directory, "/", number)
		listener := member.Must(net.Listen("unix", path))
		t.Cleanup(func() { _ = listener.Close() })
		r.drives = append(r.drives, "cache=writeback,file=nbd:unix:"+path)
		go func() {
			if connection, err := listener.Accept(); err == nil {
				defer connection.Close()
				r.serve(&r.disks[number], connection)
			}
		}()
	}
	return r
}

// load replaces the content of the first disks, which must not be mounted.
func (r *rack) load(images []image) {
	r.Lock()
	defer r.Unlock()
	for number, content := range images {
		r.disks[number].load(content)
	}
}

func (r *rack) wipe() { r.load(slices.Repeat([]image{make(image, diskBytes/pageBytes)}, membersMax)) }

// serve returns when the connection ends.
func (r *rack) serve(d *disk, connection net.Conn) {
	const (
		oldstyleMagic, replyMagic               = 0x420281861253, 0x67446698
		hasFlags, canFlush                      = 1, 4
		commandRead, commandWrite, commandFlush = 0, 1, 3
	)
	order, reader := binary.BigEndian, bufio.NewReader(connection)
	greeting := order.AppendUint64(order.AppendUint64([]byte("NBDMAGIC"), oldstyleMagic), diskBytes)
	reply := net.Buffers{order.AppendUint32(greeting, hasFlags|canFlush), make([]byte, 124)}
	for {
		var request struct {
			Magic          uint32
			Flags, Command uint16
			Cookie, Offset uint64
			Size           uint32
		}
		if _, err := reply.WriteTo(connection); err != nil || binary.Read(reader, order, &request) != nil {
			return
		}
		reply = net.Buffers{order.AppendUint64(order.AppendUint64(nil, replyMagic<<32), request.Cookie)}
		switch request.Command {
		case commandRead:
			r.Lock()
			reply = append(reply, d.visible.read(int(request.Offset), int(request.Size))...)
			r.Unlock()
		case commandWrite:
			w := write{int(request.Offset), make([]byte, request.Size)}
			if _, err := io.ReadFull(reader, w.data); err != nil {
				return
			}
			r.Lock()
			d.visible.write(w)
			d.unflushed = append(d.unflushed, w)
			r.Unlock()
		case commandFlush:
			if r.failsFlushes.Load() {
				order.PutUint32(reply[0][4:], uint32(syscall.EIO))
			} else {
				r.flush(d)
			}
		default:
			return
		}
	}
}

func (r *rack) flush(d *disk) {
	r.Lock()
	defer r.Unlock()
	if r.beforeFlush != nil {
		r.beforeFlush(d)
	}
	for _, w := range d.unflushed {
		first, last := w.offset/pageBytes, (w.offset+len(w.data)-1)/pageBytes
		copy(d.durable[first:], d.visible[first:last+1])
	}
	d.unflushed = nil
}
