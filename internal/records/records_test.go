package records

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"io"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func collect(r io.Reader, o Options) (bodies []string, lines []int, err error) {
	for record, err := range Read(r, o) {
		if err != nil {
			return bodies, lines, err
		}
		bodies = append(bodies, string(record.Body))
		lines = append(lines, record.Line)
	}
	return bodies, lines, nil
}

func inUTF16(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, unit)
	}
	return string(out)
}

func inUTF32(order binary.AppendByteOrder, text string) string {
	var out []byte
	for _, r := range text {
		out = order.AppendUint32(out, uint32(r))
	}
	return string(out)
}

func TestRead_EncodingsAndLineEndings(t *testing.T) {
	want := []string{`{"name":"Zoë"}`, `{"name":"😀 ഊ"}`, `{"n":12345678901234567890.50}`}
	encodings := map[string]func(string) string{
		"UTF-8":             func(s string) string { return s },
		"UTF-8 with BOM":    func(s string) string { return "\uFEFF" + s },
		"concatenated BOMs": func(s string) string { return strings.ReplaceAll(s, "{", "\uFEFF{") },
		"UTF-16LE with BOM": func(s string) string { return inUTF16(binary.LittleEndian, "\uFEFF"+s) },
		"UTF-16BE with BOM": func(s string) string { return inUTF16(binary.BigEndian, "\uFEFF"+s) },
	}
	for name, encode := range encodings {
		for _, eol := range []string{"\n", "\r\n", "\r\r\n"} {
			for _, end := range []string{"", eol, eol + eol, eol + "\x1a"} {
				input := encode(strings.Join([]string{want[0], "", " \t\u00a0", want[1], want[2]}, eol) + end)
				for _, format := range []Format{Auto, JSONLines, JSON} {
					bodies, lines, err := collect(iotest.OneByteReader(strings.NewReader(input)), Options{Format: format})
					require.NoError(t, err, "%s %q %s", name, eol, format)
					assert.Equal(t, want, bodies, "%s %q %s", name, eol, format)
					assert.Equal(t, []int{1, 4, 5}, lines, "%s %q %s", name, eol, format)
				}
			}
		}
	}
}

func TestRead_PlainLinesAreUnchanged(t *testing.T) {
	want := []string{"  indented ", "[INFO] started", "[2026-01-02 03:04] x", "{name}", "{'a': 1}", "a,b,c", "caf\xe9", `"open`, "7", "[1,2]", "caf\uFFFD"}
	for _, format := range []Format{Auto, Lines} {
		bodies, _, err := collect(strings.NewReader(strings.Join(want, "\n")), Options{Format: format})
		require.NoError(t, err)
		assert.Equal(t, want, bodies)
	}
	bodies, _, err := collect(strings.NewReader("[\na\x00b\n"), Options{Format: Lines})
	require.NoError(t, err)
	assert.Equal(t, []string{"[", "a\x00b"}, bodies)
}

func TestRead_JSON(t *testing.T) {
	for input, want := range map[string][]string{
		"[\n  {\n    \"a\": \"x  <y>\"\n  },\n  1.50\n]\n": {`{"a":"x  <y>"}`, "1.50"},
		`[{"a":1},[2]]`:                  {`{"a":1}`, "[2]"},
		"{\n \"a\": 1\n}\n{\n \"a\": 2}": {`{"a":1}`, `{"a":2}`},
		"[1]\n[2]":                       {"[1]", "[2]"},
		"[]":                             nil,
		" \n":                            nil,
	} {
		bodies, _, err := collect(strings.NewReader(input), Options{Format: JSON})
		require.NoError(t, err, input)
		assert.Equal(t, want, bodies, input)
	}
	_, lines, _ := collect(strings.NewReader("[\n{\n},\n\n{}, {}]"), Options{Format: JSON})
	assert.Equal(t, []int{2, 5, 5}, lines)
}

func TestRead_NamesCauseAndLine(t *testing.T) {
	for _, c := range []struct {
		input string
		o     Options
		line  int
		want  string
	}{
		{"[\n  {\"a\": 1}\n]", Options{}, 1, "JSON array, not one message per line; use -format json"},
		{"\n{\n  \"a\": 1\n}", Options{}, 2, "pretty-printed JSON"},
		{"// export\n[\n]", Options{}, 2, "JSON array"},
		{"[{\"a\":1},\n{\"a\":2}]", Options{}, 1, "-format json"},
		{"[1,\n2]", Options{}, 1, "-format json"},
		{`[{"a":1},{"a":2}]`, Options{}, 1, "single JSON array"},
		{`[{"a":1}]`, Options{RequireJSON: true}, 1, "single JSON array"},
		{"{\"a\":1}\n{\"a\":", Options{}, 2, "unexpected end"},
		{"{\"a\":1},\n{\"a\":2}", Options{}, 1, "invalid JSON"},
		{`{"a":1}{"a":2}`, Options{}, 1, "-format json"},
		{"\u00a0{\"a\":1}", Options{}, 1, "invalid JSON"},
		{"# orders\n{\"a\":1}\n{\"a\":2}", Options{}, 1, "not a JSON object, although line 2 is one"},
		{"{\"a\":1}\n(1 row)", Options{}, 2, "not a JSON object"},
		{"```json\n{\"a\":1}\n{\"a\":2}\n```", Options{}, 1, "not a JSON object"},
		{"```json\n[{\"a\":1},{\"a\":2}]\n```", Options{}, 1, "line 2 is an array of JSON objects"},
		{"one\ntwo\nthree\n{}", Options{}, 1, "line 4 is one"},
		{"{}\n{}\n2", Options{}, 3, "not a JSON object"},
		{"null\n{}", Options{}, 1, "not a JSON object"},
		{"{}\n[1]", Options{}, 2, "not a JSON object"},
		{"{}\n{\"a\":\"caf\xe9\"}", Options{}, 2, "UTF-8"},
		{"[\n\"caf\xe9\"]", Options{Format: JSON}, 2, "UTF-8"},
		{"one\n" + inUTF16(binary.LittleEndian, "two\n"), Options{}, 2, "NUL"},
		{inUTF16(binary.LittleEndian, "\uFEFFone\ntwo") + "x", Options{}, 2, "truncated UTF-16"},
		{"1\nplain", Options{Format: JSONLines}, 2, "invalid JSON"},
		{"1\nplain", Options{Format: Lines, RequireJSON: true}, 2, "invalid JSON"},
		{"[\n1,\n2,\n]", Options{Format: JSON}, 4, "invalid character ']'"},
		{"{}\n{\n\"a\":\n\n", Options{Format: JSON}, 3, "unexpected end"},
		{"{}\n}", Options{Format: JSON}, 2, "invalid character '}'"},
		{"a\n" + strings.Repeat("b", 11), Options{maxSize: 8}, 2, "limit"},
		{"a\n" + strings.Repeat("b", 9000), Options{maxSize: 8}, 2, "limit"},
		{"[1,\n2,\n3,\n4]", Options{Format: JSON, maxSize: 8}, 3, "limit"},
	} {
		_, _, err := collect(strings.NewReader(c.input), c.o)
		var format *Error
		require.ErrorAs(t, err, &format, "%q", c.input)
		assert.Equal(t, c.line, format.Line, "%q", c.input)
		assert.ErrorContains(t, err, c.want, "%q", c.input)
	}
}

func TestRead_RejectsOtherEncodingsInEveryFormat(t *testing.T) {
	const two = "\"one\"\n\"two😀\"\n"
	marked := inUTF16(binary.LittleEndian, "\uFEFF"+two)
	for input, want := range map[string]string{
		inUTF16(binary.BigEndian, two):                  "UTF-16 without a byte order mark",
		inUTF16(binary.LittleEndian, two):               "UTF-16 without a byte order mark",
		inUTF32(binary.LittleEndian, "\uFEFF"+two):      "UTF-32",
		inUTF32(binary.BigEndian, "\uFEFF"+two):         "UTF-32",
		strings.ReplaceAll(two, "\n", "\r"):             "LF or CRLF",
		marked[:len(marked)-6] + marked[len(marked)-4:]: "invalid or truncated UTF-16", // an unpaired surrogate
		marked[:len(marked)-1]:                          "truncated UTF-16",
		marked[:len(marked)-6]:                          "truncated UTF-16", // between two surrogates
		"\x1f\x8b\x08\x00\n\x00":                        "compressed",
	} {
		for _, format := range []Format{Auto, Lines, JSONLines, JSON} {
			_, _, err := collect(strings.NewReader(input), Options{Format: format})
			assert.ErrorContains(t, err, want, "%q %s", input, format)
		}
	}
}

func TestRead_DropsPartialLineAfterReadError(t *testing.T) {
	broken := errors.New("disk failure")
	bodies, _, err := collect(io.MultiReader(strings.NewReader("whole\npart"), iotest.ErrReader(broken)), Options{})
	assert.ErrorIs(t, err, broken)
	assert.Equal(t, []string{"whole"}, bodies)
}

func FuzzRead(f *testing.F) {
	for _, seed := range []string{
		"one\r\n\rtwo\r\r\n", "\uFEFF{\"a\":1}\n \n{\"a\":2}", "[\n {\"a\": [1]},\n 2\n]", "{\"a\":\n", "[1] [2]", "\xff\xfe\x00\x00a",
		inUTF16(binary.LittleEndian, "\uFEFF{}\r\n"), inUTF16(binary.BigEndian, "[1]"),
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, input string) {
		for _, format := range []Format{Auto, Lines, JSONLines, JSON} {
			o := Options{Format: format}
			bodies, lines, err := collect(strings.NewReader(input), o)
			if err != nil {
				var invalid *Error
				require.ErrorAs(t, err, &invalid)
				require.Positive(t, invalid.Line)
			}
			require.IsNonDecreasing(t, lines)
			for _, body := range bodies {
				require.NotEmpty(t, strings.TrimSpace(body))
				require.False(t, strings.ContainsAny(body, "\r\n") || strings.HasPrefix(body, "\uFEFF"), "%q", body)
				require.True(t, format == Auto || format == Lines || json.Valid([]byte(body)), "%q", body)
			}
			// The result does not depend on how the input arrives.
			slowBodies, slowLines, slowErr := collect(iotest.OneByteReader(strings.NewReader(input)), o)
			require.Equal(t, []any{bodies, lines, err}, []any{slowBodies, slowLines, slowErr})
		}
	})
}

func TestRead_JoinsLongLines(t *testing.T) {
	const pieceSize = 4096 // the buffer of a bufio.Reader
	for _, size := range []int{pieceSize - 1, pieceSize, pieceSize + 1, 2 * pieceSize, 5*pieceSize + 7} {
		for _, ending := range []string{"\n", "\r\n"} {
			long := strings.Repeat("x", size)
			bodies, lines, err := collect(strings.NewReader(long+ending+"a"+ending+long), Options{maxSize: size})
			require.NoError(t, err)
			assert.True(t, slices.Equal([]string{long, "a", long}, bodies), "%d %q", size, ending)
			assert.Equal(t, []int{1, 2, 3}, lines, "%d %q", size, ending)
		}
	}
}

func TestRead_RejectsALongLineWithinItsLimitOfMemory(t *testing.T) {
	const limit = 16 << 20
	input := strings.NewReader(strings.Repeat("x", 2*limit))
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, _, err := collect(input, Options{maxSize: limit})
	runtime.ReadMemStats(&after)
	assert.ErrorContains(t, err, "limit of 16 MiB")
	assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(limit+limit/4))
}
