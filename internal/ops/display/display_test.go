package display

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestIndent_StaysWithinLimit(t *testing.T) {
	nested := func(depth int, inner string) []byte {
		return []byte(strings.Repeat("[", depth) + inner + strings.Repeat("]", depth))
	}
	for _, body := range [][]byte{nested(10_000, ""), nested(40, strings.Repeat("1,", 50_000)+"1"), []byte("not JSON")} {
		_, ok := Indent(body)
		assert.False(t, ok)
	}
	for depth := 340; depth < 380; depth++ {
		out, _ := Indent(nested(depth, `{"a":1,"b":2}`))
		assert.LessOrEqual(t, len(out), Limit)
	}
	brackets := strings.Repeat(`[\"`, 5000)
	out, ok := Indent([]byte(`{"a":"` + brackets + `"}`))
	assert.True(t, ok, "brackets in a string are not nesting")
	assert.Equal(t, "{\n  \"a\": \""+brackets+"\"\n}", string(out))
}

func TestCut_KeepsWholeCharacters(t *testing.T) {
	for limit, want := range []string{"", "a", "a", "a", "a", "a😀", "a😀b", "a😀b"} {
		assert.Equal(t, want, Cut("a😀b", limit))
	}
}
