package kafka

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"hash/crc32"
	"slices"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
)

// This file binds a message ID to the record that it was published with. Stream processors copy a
// record's headers to each record that they derive from it, and those are not duplicates of each other.

// headerIDChecksum holds a checksum of HeaderID, followed by one of the type, the key and the value.
// It covers neither the topic nor other headers, because mirroring changes those.
const headerIDChecksum = "x-settle-id-checksum"

const checksumDigits = 2 * crc32.Size

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// idChecksum returns the value of headerIDChecksum for a record with the given headers.
func idChecksum(headers []kgo.RecordHeader, key, value []byte) (text [2 * checksumDigits]byte) {
	var content uint32
	for _, part := range [...][]byte{lastValue(headers, settle.HeaderType), key, value} {
		content = crc32.Update(content, castagnoli, part)
	}
	var sums [2 * crc32.Size]byte
	binary.BigEndian.PutUint32(sums[:], crc32.Checksum(lastValue(headers, HeaderID), castagnoli))
	binary.BigEndian.PutUint32(sums[crc32.Size:], content)
	hex.Encode(text[:], sums[:])
	return text
}

// bindID replaces the checksum of a copy, after its ID or its value was set.
func bindID(r *kgo.Record) {
	r.Headers = slices.DeleteFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == headerIDChecksum })
	sum := idChecksum(r.Headers, r.Key, r.Value)
	r.Headers = append(r.Headers, kgo.RecordHeader{Key: headerIDChecksum, Value: sum[:]})
}

// hasInheritedID reports whether the ID of r was published with another record. That is unknown, and
// the result is false, if r has no checksum or a producer has replaced the ID.
func hasInheritedID(r *kgo.Record) bool {
	stored := lastValue(r.Headers, headerIDChecksum)
	if len(stored) != 2*checksumDigits {
		return false
	}
	sum := idChecksum(r.Headers, r.Key, r.Value)
	return bytes.HasPrefix(stored, sum[:checksumDigits]) && !bytes.Equal(stored, sum[:])
}
