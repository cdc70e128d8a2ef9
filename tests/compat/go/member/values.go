package member

import (
	"encoding/binary"
	"math/rand/v2"
)

// RandomValue returns fresh random bytes, which a server can neither compress nor store as a difference.
func RandomValue(size int) string {
	value := make([]byte, 0, size+8)
	for len(value) < size {
		value = binary.LittleEndian.AppendUint64(value, rand.Uint64())
	}
	return string(value[:size])
}
