package main

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func readBodies(t *testing.T, format, content string) (bodies []string, _ error) {
	path := filepath.Join(t.TempDir(), "events")
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	events, err := read(path, format)
	for _, e := range events {
		bodies = append(bodies, string(e.body))
	}
	return bodies, err
}

func TestRead_AcceptsFilesAsEditorsSaveThem(t *testing.T) {
	for _, content := range []string{
		"\"é\"\n2",
		"\ufeff\"é\"\r\n\r\n 2 \r\n",
		"\ufeff\"é\"\r\n\ufeff2\r\n\x1a",
		"\xff\xfe\"\x00\xe9\x00\"\x00\r\x00\n\x002\x00",
		"\xfe\xff\x00\"\x00\xe9\x00\"\x00\n\x002",
	} {
		for format := range formats {
			bodies, err := readBodies(t, format, content)
			require.NoError(t, err, "%s %q", format, content)
			assert.Equal(t, []string{`"é"`, "2"}, bodies, "%s %q", format, content)
		}
	}
}

func TestRead_SplitsAsTheFormatSays(t *testing.T) {
	for _, c := range []struct {
		format, content string
		want            []string
	}{
		{"jsonl", "[1, 2]\n", []string{"[1, 2]"}},
		{"auto", "[1]\n[2]\n", []string{"[1]", "[2]"}},
		{"json", "[1]\n[2]\n", []string{"[1]", "[2]"}},
		{"json", "[[1], 12345678901234567890.10]", []string{"[1]", "12345678901234567890.10"}},
		{"json", "{\n  \"a\": \"<b> c\"\n}\n{}", []string{`{"a":"<b> c"}`, "{}"}},
	} {
		bodies, err := readBodies(t, c.format, c.content)
		require.NoError(t, err, c.content)
		assert.Equal(t, c.want, bodies)
	}
}

func TestRead_RejectsAFileThatItWouldHaveToGuessAbout(t *testing.T) {
	for _, c := range [][3]string{
		{"auto", "[1,2]\n", "single JSON array"},
		{"auto", "", "has no events"},
		{"json", "[]", "has no events"},
		{"auto", "1\n\"\xe9\"", "line 2: not UTF-8"},
		{"auto", "1\x00\n\x00", "line 1: not UTF-8"},
		{"auto", "\xff\xfe\x00\x001\x00\x00\x00", "line 1: not UTF-8"},
		{"auto", "\xff\xfe1\x002", "truncated UTF-16"},
		{"auto", "\xff\xfe\"\x00\x3d\xd8\"\x00", "truncated UTF-16"},
		{"auto", "1\r2\r", "line 1: carriage return"},
		{"json", "[\n1,\n2,\n", "line 3: invalid JSON"},
		{"json", "[\n1,\nx\n]", "line 3: invalid JSON"},
		{"json", "1\n]", "line 2: invalid JSON"},
		{"csv", "1", `unknown -format "csv"`},
	} {
		bodies, err := readBodies(t, c[0], c[1])
		assert.ErrorContains(t, err, c[2], "%q", c[1])
		assert.Empty(t, bodies)
	}
}
