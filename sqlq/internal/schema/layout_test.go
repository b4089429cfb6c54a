package schema

import (
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
)

// An id that was written as text is read as the one it was.
func TestIDsAreReadAsTheyWereWritten(t *testing.T) {
	for _, c := range []struct {
		column Column
		id     any
	}{
		{Column{Kind: KindInteger}, int64(-7)},
		{Column{Kind: KindInteger, Max: math.MaxInt64}, uint64(math.MaxUint64)},
		{Column{Kind: KindText}, `\x00`},
		{Column{Kind: KindBytes}, []byte{0, 255}},
		{Column{Kind: KindBytes, AsText: true}, `\x00ff`},
	} {
		id, err := c.column.ParseID(IDText(c.id))
		assert.NoError(t, err)
		assert.Equal(t, c.id, id)
	}
	made, err := Column{Kind: KindBytes, AsText: true}.ParseID("00ff")
	assert.NoError(t, err)
	assert.Equal(t, `\x00ff`, made, "as one is made")
	for _, asText := range []bool{false, true} {
		_, err = Column{Kind: KindBytes, AsText: asText}.ParseID("none")
		assert.Error(t, err)
	}
}
