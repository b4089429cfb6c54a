package display

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestUnescape_RestoresOnlyPrintableCharacters(t *testing.T) {
	stored := `"\u00e9\ud83d\ude00\u003c \u202e\u001b\u0022\n\\u00e9"`
	assert.Equal(t, `"é😀< \u202e\u001b\u0022\n\\u00e9"`, string(Unescape([]byte(stored))))
}
