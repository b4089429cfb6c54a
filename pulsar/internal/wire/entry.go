package wire

import (
	"encoding/binary"
	"io"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// checksumMagic precedes the optional 4-byte checksum of an entry.
const checksumMagic = 0x0e01

// Fields of MessageMetadata, which describes an entry, and of SingleMessageMetadata, which describes
// one message of a batch.
const (
	publishTimeField = 3
	compressionField = 8
	batchSizeField   = 11
	binaryKeyField   = 17
	deliverAtField   = 19

	singleSizeField      = 3
	singleBinaryKeyField = 6
)

// HasBinaryKey reports whether the key of a message is binary, and therefore stored as base64. For a
// batch, index selects the message. A compressed batch is not unpacked: the result is the flag of the
// entry, which is right if all its messages have the same key.
//
// Client gap: Message.Key returns the base64 text without the flag. Delete this when Message exposes it.
func HasBinaryKey(entry []byte, index int32) (bool, error) {
	metadata, entry, err := cutMetadata(withoutChecksum(entry))
	if err != nil || !metadata.Has(batchSizeField) || metadata.Varint(compressionField) != 0 || index < 0 {
		return metadata.Varint(binaryKeyField) != 0, err
	}
	for ; ; index-- {
		if metadata, entry, err = cutMetadata(entry); err != nil || index == 0 {
			return metadata.Varint(singleBinaryKeyField) != 0, err
		}
		size := metadata.Varint(singleSizeField)
		if size > uint64(len(entry)) {
			return false, io.ErrUnexpectedEOF
		}
		entry = entry[size:]
	}
}

// DueTime returns when an entry was published, or when its delay ends.
func DueTime(entry []byte) (time.Time, error) {
	metadata, _, err := cutMetadata(withoutChecksum(entry))
	return time.UnixMilli(max(int64(metadata.Varint(publishTimeField)), int64(metadata.Varint(deliverAtField)))), err
}

func withoutChecksum(entry []byte) []byte {
	if len(entry) >= 6 && binary.BigEndian.Uint16(entry) == checksumMagic {
		return entry[6:]
	}
	return entry
}

// PropertySize returns the encoded size of one message property.
//
// Client gap: an oversized message fails its whole batch, so sizes must be checked before sending.
// Delete this when the library rejects only that message.
func PropertySize(name, value string) int {
	return 1 + protowire.SizeBytes(2+protowire.SizeBytes(len(name))+protowire.SizeBytes(len(value)))
}

// cutMetadata decodes the length-prefixed message at the start of data.
func cutMetadata(data []byte) (metadata Fields, rest []byte, err error) {
	if len(data) < 4 {
		return nil, nil, io.ErrUnexpectedEOF
	}
	size := int64(binary.BigEndian.Uint32(data))
	if data = data[4:]; size > int64(len(data)) {
		return nil, nil, io.ErrUnexpectedEOF
	}
	metadata, err = Decode(data[:size])
	return metadata, data[size:], err
}
