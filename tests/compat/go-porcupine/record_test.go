package porcupine_test

import (
	"encoding/binary"

	"github.com/zeebo/xxh3"
)

// record is a block of a history file, in the format of tools/harness/src/history.
type record struct {
	block []byte
	clock int64
}

// encode returns a closed, exclusive record that begins with an empty store at revision 1.
func encode(history []operation) []byte {
	var r record
	r.tags(1)
	r.numbers(1, 0)
	for _, op := range history {
		r.operation(op)
	}
	file := append([]byte("kontiki-load history 1\n\x01"), make([]byte, 16)...)
	file = binary.LittleEndian.AppendUint32(file, uint32(len(r.block)))
	file = binary.LittleEndian.AppendUint64(file, xxh3.Hash(r.block))
	return append(append(file, r.block...), 0, 0, 0, 0)
}

// tags appends variants, flags and lengths, which are all below 128 here.
func (r *record) tags(tags ...byte) {
	r.block = append(r.block, tags...)
}

func (r *record) numbers(numbers ...int64) {
	for _, number := range numbers {
		r.block = binary.AppendVarint(r.block, number)
	}
}

func (r *record) key(key int) {
	r.tags(1, byte('a'+key))
}

func (r *record) value(hash uint64) {
	r.block = binary.LittleEndian.AppendUint64(r.block, hash)
}

func (r *record) operation(op operation) {
	r.tags(2, byte(op.client))
	r.numbers(op.invoked-r.clock, op.returned-op.invoked)
	r.clock = op.invoked
	r.request(op.request)
	if op.response.unknown {
		r.tags(4)
		return
	}
	r.tags(0)
	r.numbers(op.response.revision)
	r.response(op.request, op.response)
}

func (r *record) request(in request) {
	if in.kind == swap {
		r.swap(in)
		return
	}
	r.tags(byte(in.kind))
	r.key(in.key)
	switch in.kind {
	case put:
		r.value(in.value)
		r.tags(0, 0) // No lease, no previous version.
	case get:
		r.tags(0, 0, 0, 0) // One key, no limit, the current revision, linearizable.
	case remove:
		r.tags(0, 0) // One key, no previous version.
	}
}

// swap appends a transaction that puts the key if its modification revision is the expected one.
func (r *record) swap(in request) {
	r.tags(byte(swap), 1)
	r.key(in.key)
	r.tags(0, 2) // Equal, modification revision.
	r.numbers(in.expected)
	r.tags(1)
	r.request(request{kind: put, key: in.key, value: in.value})
	r.tags(0)
}

func (r *record) response(in request, out response) {
	r.tags(byte(in.kind))
	switch {
	case in.kind == put:
		r.tags(0)
	case in.kind == get && out.found.version == 0:
		r.tags(0, 0, 0)
	case in.kind == get:
		r.tags(1)
		r.key(in.key)
		r.numbers(out.found.created, out.found.modified, out.found.version, 0)
		r.tags(1)
		r.value(out.found.value)
		r.tags(0)
		r.numbers(1)
	case in.kind == remove && out.changed:
		r.numbers(1, 0)
	case in.kind == swap && out.changed:
		r.tags(1, 1, byte(put), 0)
	default:
		r.tags(0, 0) // Nothing deleted, or a failed compare without operations.
	}
}
