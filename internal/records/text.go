package records

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding"
	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/encoding/unicode/utf32"
)

// text reads lines in UTF-8, whatever the encoding and line endings of the input.
type text struct {
	scanner  *bufio.Scanner
	encoding string // the name of the encoding that is converted, or empty
	maxSize  int
	line     int  // the number of the current line
	partial  bool // the scanner's token is a piece of a line that continues
	err      error
}

// pieceSize is the length from which a line is read in pieces. A buffer that grows to the limit would take
// three times the memory to reject a longer line.
const pieceSize = 64 << 10

func newText(r io.Reader, o Options) *text {
	buffered := bufio.NewReader(r)
	head, err := buffered.Peek(4)
	t := &text{maxSize: o.maxSize}
	if err != nil && !errors.Is(err, io.EOF) {
		t.err = err
	}
	r = buffered
	if name, e := detectEncoding(head, o.Format != Lines); e != nil {
		t.encoding = name
		r = e.NewDecoder().Reader(r)
	}
	if kind := archive(head); kind != "" && o.Format != Lines {
		t.err = &Error{1, "input is a " + kind + " file, not text", "unpack or export it first"}
	}
	t.scanner = bufio.NewScanner(r)
	t.scanner.Buffer(nil, 2*pieceSize)
	t.scanner.Split(t.split)
	return t
}

// detectEncoding recognizes a byte order mark. With guess, it also recognizes UTF-16 without one by
// the zero bytes of two leading ASCII characters.
func detectEncoding(head []byte, guess bool) (string, encoding.Encoding) {
	has := func(mark string) bool { return bytes.HasPrefix(head, []byte(mark)) }
	ascii := func(low, high int) bool {
		return guess && len(head) == 4 && head[high] == 0 && head[high+2] == 0 &&
			min(head[low], head[low+2]) >= '\t' && max(head[low], head[low+2]) < utf8.RuneSelf
	}
	switch {
	case has("\xff\xfe\x00\x00"):
		return "UTF-32", utf32.UTF32(utf32.LittleEndian, utf32.IgnoreBOM)
	case has("\x00\x00\xfe\xff"):
		return "UTF-32", utf32.UTF32(utf32.BigEndian, utf32.IgnoreBOM)
	case has("\xff\xfe"), ascii(0, 1):
		return "UTF-16", unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM)
	case has("\xfe\xff"), ascii(1, 0):
		return "UTF-16", unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM)
	}
	return "", nil
}

// archive names the container format that head starts, or returns "".
func archive(head []byte) string {
	for magic, kind := range map[string]string{"\x1f\x8b": "gzip", "PK\x03\x04": "zip or Excel", "\x28\xb5\x2f\xfd": "zstd"} {
		if bytes.HasPrefix(head, []byte(magic)) {
			return kind
		}
	}
	return ""
}

// split is a [bufio.SplitFunc] for LF, CRLF and CR. CRCRLF, the result of converting twice, is one
// line ending too.
func (t *text) split(data []byte, atEOF bool) (advance int, line []byte, err error) {
	i := bytes.IndexAny(data, "\r\n")
	if i < 0 {
		i = len(data)
	}
	line, rest := data[:i], data[i:]
	t.partial = len(line) >= pieceSize
	if t.partial || atEOF && len(rest) == 0 && len(line) > 0 {
		return len(line), line, nil
	}
	if len(rest) == 0 {
		return 0, nil, nil
	}
	ending := 1
	switch {
	case bytes.HasPrefix(rest, []byte("\r\n")):
		ending = 2
	case bytes.HasPrefix(rest, []byte("\r\r\n")):
		ending = 3
	case !atEOF && bytes.HasPrefix([]byte("\r\r"), rest):
		return 0, nil, nil
	}
	return len(line) + ending, line, nil
}

// next returns the next line, which is valid until the following call. After false, t.err is the
// reason, or nil at the end of the input.
func (t *text) next() ([]byte, bool) {
	if t.err != nil {
		return nil, false
	}
	t.line++
	// After a read error the scanner still returns the partial line.
	line, size, more := t.scanLine()
	switch err := t.scanner.Err(); {
	case size > t.maxSize:
		t.err = &Error{t.line, fmt.Sprintf("line exceeds the limit of %d MiB", t.maxSize>>20), ""}
	case err != nil:
		t.err = err
	case t.encoding != "" && bytes.Contains(line, []byte("\uFFFD")):
		t.err = &Error{t.line, "invalid or truncated " + t.encoding, "save the file again as UTF-8"}
	}
	// Concatenated files have a byte order mark on later lines too.
	line = bytes.TrimLeft(line, "\uFEFF")
	if string(line) == "\x1a" { // the end-of-file mark of DOS tools
		line = nil
	}
	return line, more && t.err == nil
}

// scanLine joins the pieces of the next line. It returns no line once size exceeds the limit.
func (t *text) scanLine() (line []byte, size int, more bool) {
	var pieces [][]byte
	for t.scanner.Scan() {
		piece := t.scanner.Bytes()
		size += len(piece)
		switch {
		case size > t.maxSize:
			return nil, size, false
		case !t.partial && pieces == nil:
			return piece, size, true
		}
		if pieces = append(pieces, bytes.Clone(piece)); !t.partial {
			break
		}
	}
	return bytes.Join(pieces, nil), size, pieces != nil
}
