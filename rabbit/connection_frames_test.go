package rabbit

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"io"
	"slices"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// contentHeader returns a frame with a content type, the given table entries and a delivery mode.
func contentHeader(entries []byte) []byte {
	payload := append([]byte{0, 60, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xB0, 0}, "\x04text"...)
	payload = append(append(binary.BigEndian.AppendUint32(payload, uint32(len(entries))), entries...), 2)
	return append(append(binary.BigEndian.AppendUint32([]byte{headerFrame, 0, 1}, uint32(len(payload))), payload...), 0xCE)
}

func filterFrames(r io.Reader) *frameFilter {
	f := &frameFilter{in: bufio.NewReader(r)}
	f.tuned.Store(true)
	return f
}

// Whatever a table holds and however the bytes arrive, the filter passes on a decodable frame, and
// leaves the next one alone.
func TestFrameFilter_AnyTableBecomesDecodable(t *testing.T) {
	t.Parallel()
	pieces := rapid.SampledFrom([]string{
		"\x01aV", "\x01bt\x01", "\x01cS\x00\x00\x00\x01x", "\x01dA\x00\x00\x00\x02VV", "\x01eF\x00\x00\x00\x03\x01aV",
		"\x01fA\x00\x00\x00\x01?", "\x01g?", "\x01hS\xff\xff\xff\xff", "\xff", "\x00", "\x01iI\x00",
		"\x14" + undecodableHeader + "x\x00\x00\x00\x00", string(bytes.Repeat([]byte("\x01jV"), 5000)),
	})
	next := contentHeader([]byte("\x01aV"))
	rapid.Check(t, func(t *rapid.T) {
		var entries []byte
		for _, piece := range rapid.SliceOfN(pieces, 0, 6).Draw(t, "pieces") {
			entries = append(entries, piece...)
		}
		frame := contentHeader(entries)
		var in io.Reader = bytes.NewReader(slices.Concat(frame, next))
		if rapid.Bool().Draw(t, "bytewise") {
			in = iotest.OneByteReader(in)
		}
		out, err := io.ReadAll(filterFrames(in))
		require.NoError(t, err)
		got, found := bytes.CutSuffix(out, next)
		require.True(t, found)
		from, to := headerTable(got)
		require.Equal(t, contentHeader(got[from:to]), got)
		require.True(t, isDecodable(got))
		if !isDecodable(frame) {
			require.Len(t, got, len(frame)+1+len(undecodableHeader)+5, "no byte is lost")
		}
	})
}

// repeating returns its bytes without end.
type repeating struct {
	all []byte
	at  int
}

func (r *repeating) Read(p []byte) (int, error) {
	n := copy(p, r.all[r.at:])
	r.at = (r.at + n) % len(r.all)
	return n, nil
}

// BenchmarkFrameFilter measures the frames of one delivery with two headers and a body of 512 bytes.
func BenchmarkFrameFilter(b *testing.B) {
	frame := func(kind byte, size int) []byte {
		return append(binary.BigEndian.AppendUint32([]byte{kind, 0, 1}, uint32(size)), make([]byte, size+1)...)
	}
	message := slices.Concat(frame(methodFrame, 40), contentHeader([]byte("\x01aS\x00\x00\x00\x01x\x01bl12345678")), frame(3, 512))
	f := filterFrames(&repeating{all: bytes.Repeat(message, 50)})
	buf := make([]byte, 4096)
	b.ReportAllocs()
	for b.Loop() {
		for range 3 {
			_, _ = f.Read(buf)
		}
	}
}
