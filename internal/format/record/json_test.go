package record

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestEncode_RejectsInvalidAndLongValues(t *testing.T) {
	_, err := Encode([]byte(`{"a":`), MaxResult)
	assert.ErrorContains(t, err, "not valid JSON")
	_, err = Encode([]byte(`"`+strings.Repeat("é", MaxResult/6+1)+`"`), MaxResult)
	assert.ErrorIs(t, err, ErrTooLarge, "the limit applies to the escaped form")

	stored, err := Encode([]byte("\"é🙂\xff\""), MaxResult)
	require.NoError(t, err)
	assert.Equal(t, `"\u00e9\ud83d\ude42\ufffd"`, stored)
}
