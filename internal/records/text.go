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
	utf16   bool // the input is converted
	line    int  // the number of the current line
	err     error
}

func newText(r io.Reader, o Options) *text {
	t := &text{reader: bufio.NewReader(r), options: o}
	mark, err := t.reader.Peek(2)
	if !errors.Is(err, io.EOF) {
		t.err = err
	}
	if t.utf16 = string(mark) == "\xff\xfe" || string(mark) == "\xfe\xff"; t.utf16 {
		t.reader = bufio.NewReader(transform.NewReader(t.reader, unicode.BOMOverride(transform.Nop)))
	}
	return t
}

// next returns the next line. After false, t.err is the reason, or nil at the end of the input.
func (t *text) next() ([]byte, bool) {
	if t.err != nil {
		return nil, false
	}
	t.line++
	raw, err := t.readLine()
	line := bytes.TrimLeft(bytes.TrimRight(raw, "\r\n"), "\uFEFF") // concatenated files have a mark on later lines too
	switch nul := bytes.IndexByte(line, 0); {
	case err != nil && !errors.Is(err, io.EOF):
		t.err = err
	case nul == 0, nul > 0 && t.options.Format != Lines:
		t.err = &Error{t.line, "NUL byte: the input is compressed, binary, UTF-32, or UTF-16 without a byte order mark", "save it as UTF-8 text"}
	case t.utf16 && bytes.Contains(line, []byte("\uFFFD")): // what the decoder makes of half a character
		t.err = &Error{t.line, "invalid or truncated UTF-16", "copy the file again, or save it as UTF-8"}
	case bytes.ContainsRune(line, '\r'):
		t.err = &Error{t.line, "carriage return (CR) without a line feed", "save the file with LF or CRLF line endings"}
	case string(line) == "\x1a": // the end-of-file mark of DOS tools
		line = nil
	}
	return line, len(raw) > 0 && t.err == nil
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
