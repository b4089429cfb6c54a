package wire

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var connected = Frame{Type: commandConnected, Body: message(nil).
	text(1, "Pulsar Server4.0.7").varint(3, 5<<20).bytes(4, message(nil).varint(5, 1))}

func TestHandshake_DecodesServerInfo(t *testing.T) {
	f, err := ReadFrame(bytes.NewReader(connected.Encode()))
	require.NoError(t, err)
	info, err := decodeConnected(f)
	require.NoError(t, err)
	assert.Equal(t, ServerInfo{MajorVersion: 4, MaxMessageSize: 5 << 20, SafePartitions: true}, info)
}

func FuzzHandshake(f *testing.F) {
	f.Add(connected.Encode())
	f.Add(Frame{Type: commandError, Body: message(nil).varint(2, 3).text(3, "invalid token")}.Encode())
	f.Add([]byte{0, 0, 0, 5, 0, 0, 0, 1, 0x08})
	f.Fuzz(func(_ *testing.T, data []byte) {
		if frame, err := readFrame(bytes.NewReader(data), maxHandshake); err == nil {
			_, _ = decodeConnected(frame)
		}
	})
}

func TestHasBinaryKey_ReadsEachMessageOfABatch(t *testing.T) {
	sized := func(m message) []byte { return append(binary.BigEndian.AppendUint32(nil, uint32(len(m))), m...) }
	single := func(flag uint64, body string) []byte {
		return append(sized(message(nil).varint(singleSizeField, uint64(len(body))).varint(singleBinaryKeyField, flag)), body...)
	}
	entry := sized(message(nil).varint(batchSizeField, 2))
	entry = append(append(entry, single(0, "first")...), single(1, "second")...)
	for index, want := range []bool{false, true} {
		got, err := HasBinaryKey(entry, int32(index))
		require.NoError(t, err)
		assert.Equal(t, want, got)
	}
	_, err := HasBinaryKey(entry, 2)
	assert.Error(t, err)
	_, err = HasBinaryKey(entry[:7], 0)
	assert.Error(t, err)
	checksum := append(binary.BigEndian.AppendUint16(nil, checksumMagic), 1, 2, 3, 4)
	got, err := HasBinaryKey(append(checksum, sized(message(nil).varint(binaryKeyField, 1))...), 0)
	require.NoError(t, err)
	assert.True(t, got)
}

func FuzzHasBinaryKey(f *testing.F) {
	f.Add([]byte{0, 0, 0, 2, batchSizeField << 3, 2, 0, 0, 0, 0}, int32(1))
	f.Fuzz(func(_ *testing.T, entry []byte, index int32) { _, _ = HasBinaryKey(entry, index) })
}
