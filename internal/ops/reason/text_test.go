package reason

import (
	"errors"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
)

// A long cause is truncated at a character boundary.
func TestText(t *testing.T) {
	assert.Equal(t, "down", Text(errors.New("down")))
	long := Text(errors.New(strings.Repeat("é", MaxText)))
	assert.LessOrEqual(t, len(long), MaxText)
	assert.Greater(t, len(long), MaxText-utf8.UTFMax)
	assert.True(t, utf8.ValidString(long))
	assert.True(t, utf8.ValidString(Text(errors.New("\xff\xfe"))))
	odd := Text(errors.New("a" + strings.Repeat("é", MaxText)))
	assert.True(t, utf8.ValidString(odd))
	wide := strings.Repeat("ü", MaxText)
	got := Text(errors.New(wide))
	assert.LessOrEqual(t, len(got), MaxText)
	assert.True(t, utf8.ValidString(got))
	assert.Equal(t, "a\uFFFDb", Text(errors.New("a\xffb")))
}
