package records

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// text reads lines that end in LF or CRLF. It converts UTF-16 with a byte order mark to UTF-8.
type text struct {
	reader  *bufio.Reader
	options Options
	line    int // the number of the current line
	err     error
}

func newText(r io.Reader, o Options) *text {
	return &text{reader: bufio.NewReader(transform.NewReader(r, unicode.BOMOverride(transform.Nop))), options: o}
}

// next returns the next line. After false, t.err is the reason, or nil at the end of the input.
func (t *text) next() ([]byte, bool) {
	t.line++
	raw, err := t.readLine()
	line := bytes.TrimRight(raw, "\r\n")
	switch nul := bytes.IndexByte(line, 0); {
	case err != nil && !errors.Is(err, io.EOF):
		t.err = err
	case nul == 0, nul > 0 && t.options.Format != Lines:
		t.err = &Error{t.line, "NUL byte: the input is compressed, binary, UTF-32, or UTF-16 without a byte order mark", "save it as UTF-8 text"}
	case bytes.HasSuffix(raw, []byte("\uFFFD")): // what the decoder makes of half a character
		t.err = &Error{t.line, "truncated UTF-16: the input ends in U+FFFD", "copy the file again, or end it with a line break if it is complete"}
	case bytes.ContainsRune(line, '\r'):
		t.err = &Error{t.line, "carriage return (CR) without a line feed", "save the file with LF or CRLF line endings"}
	case string(line) == "\x1a": // the end-of-file mark of DOS tools
		line = nil
	}
	// Concatenated files have a byte order mark on later lines too.
	return bytes.TrimLeft(line, "\uFEFF"), len(raw) > 0 && t.err == nil
}

// readLine returns a line with its ending. It collects pieces, because a buffer that grows to the limit
// would take three times the memory to reject a longer line.
func (t *text) readLine() ([]byte, error) {
	var pieces [][]byte
	for size := 0; ; {
		piece, err := t.reader.ReadSlice('\n')
		if size += len(piece); size > t.options.maxSize+len("\r\n") {
			return nil, &Error{t.line, fmt.Sprintf("line exceeds the limit of %d MiB", t.options.maxSize>>20), ""}
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			return bytes.Join(append(pieces, piece), nil), err
		}
		pieces = append(pieces, bytes.Clone(piece))
	}
}
