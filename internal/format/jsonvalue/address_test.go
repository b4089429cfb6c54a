package jsonvalue

import (
	"encoding/json"
	"math/big"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type (
	// The decoder of grade rejects its plain JSON, and that of cents misreads it.
	grade int
	cents int
	// checked only validates in its decoder.
	checked struct{ Wei big.Int }
)

func (g *grade) MarshalText() ([]byte, error) { return []byte{byte('A' + *g)}, nil }
func (g *grade) UnmarshalText(text []byte) error {
	*g = grade(text[0] - 'A')
	return nil
}

func (c *cents) MarshalJSON() ([]byte, error) { return json.Marshal(float64(*c) / 100) }
func (c *cents) UnmarshalJSON(text []byte) error {
	units, err := strconv.ParseFloat(string(text), 64)
	*c = cents(units * 100)
	return err
}

func (c *checked) UnmarshalJSON(text []byte) error {
	return json.Unmarshal(text, (*struct{ Wei big.Int })(c))
}

// encodesAs checks the JSON of a value for a reader of its type, and for one of an unknown type.
func encodesAs[T any](t *testing.T, value T, want string) {
	t.Helper()
	for name, marshal := range map[string]func() ([]byte, error){
		"typed":   func() ([]byte, error) { return Marshal(value) },
		"one way": func() ([]byte, error) { return MarshalOneWay(value) },
	} {
		encoded, err := marshal()
		if assert.NoError(t, err, "%s %T", name, value) {
			assert.Equal(t, want, string(encoded), "%s %T", name, value)
		}
	}
}

func TestMarshal_GivesAValueAnAddressIfItsReaderNeedsThat(t *testing.T) {
	encodesAs(t, struct{ Wei big.Int }{*big.NewInt(0)}, `{"Wei":0}`)
	encodesAs(t, big.Int{}, `0`)
	encodesAs(t, [2]big.Rat{}, `["0","0"]`)
	encodesAs(t, struct{ Fees struct{ Gas big.Float } }{}, `{"Fees":{"Gas":"0"}}`)
	encodesAs(t, checked{}, `{"Wei":0}`)
	encodesAs(t, struct{ Grade grade }{1}, `{"Grade":"B"}`)
	encodesAs(t, struct{ Price cents }{250}, `{"Price":2.5}`)
	encoded, err := Marshal[any](struct{ Wei big.Int }{})
	require.NoError(t, err)
	assert.Equal(t, `{"Wei":0}`, string(encoded))
}

func TestMarshal_RejectsAValueThatCannotGetAnAddress(t *testing.T) {
	rejects(t, map[string]big.Int{"wei": {}})
	rejects(t, map[string]struct{ Wei big.Int }{"total": {}})
	rejects(t, map[string]any{"wei": big.Int{}})
	rejects(t, []any{struct{ Wei big.Int }{}})
	rejects(t, map[string]grade{"ann": 1})
	rejects(t, map[string]cents{"price": 250})
	rejects(t, map[grade]int{1: 1})
	_, err := MarshalOneWay(map[string]big.Int{"wei": {}})
	assert.ErrorContains(t, err, "use a pointer")
}

func rejects[T any](t *testing.T, value T) {
	t.Helper()
	_, err := Marshal(value)
	assert.ErrorIs(t, err, ErrLoss, "%T", value)
	_, err = MarshalOneWay(value)
	assert.ErrorIs(t, err, ErrLoss, "one way %T", value)
}

func TestMarshal_KeepsThePlainJSONThatItsReaderUnderstands(t *testing.T) {
	type sparse struct {
		Wei   big.Int `json:",omitzero"`
		Grade grade   `json:",omitempty"`
	}
	encodesAs(t, map[string]sparse{"none": {}}, `{"none":{}}`)
	encodesAs(t, map[string]cents{"free": 0}, `{"free":0}`)
	encodesAs(t, map[string]any{"grade": grade(1)}, `{"grade":1}`)
	encodesAs(t, map[string]*big.Int{"wei": new(big.Int)}, `{"wei":0}`)
	require.NoError(t, CheckNumbers[map[string]big.Int]([]byte(`{"wei":0}`)))
}
