package jsonvalue

import (
	"database/sql"
	"encoding/json"
	"errors"
	"math/big"
	"net/netip"
	"net/url"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const large = 1<<60 + 1

type (
	amount struct{ cents int64 }
	Base   struct{ ID int }
	Other  struct{ ID int }
	inner  struct{ Token []byte }
	date   struct{ time.Time }
	tree   struct {
		Children []*tree
		weight   int
	}
	cyclic struct {
		*cyclic
		Name string
	}

	encodeOnly struct{ cents int64 }
	secret     string
	computed   struct{ Net int }
	both       struct{ cents int64 }

	// derived rebuilds its unexported field.
	derived struct {
		Name  string
		upper string
	}
	exactNumbers struct{ Values map[string]any }
	stamped      struct {
		time.Time
		ID int
	}
)

func (e encodeOnly) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]int64{"cents": e.cents})
}
func (secret) MarshalText() ([]byte, error) { return []byte("***"), nil }
func (c computed) MarshalJSON() ([]byte, error) {
	return json.Marshal(map[string]int{"Net": c.Net, "Gross": 2 * c.Net})
}
func (b *both) MarshalText() ([]byte, error) { return strconv.AppendInt(nil, b.cents, 10), nil }
func (b *both) UnmarshalText(text []byte) (err error) {
	b.cents, err = strconv.ParseInt(string(text), 10, 64)
	return err
}

func (d *derived) UnmarshalJSON(text []byte) error {
	var plain struct{ Name string }
	err := json.Unmarshal(text, &plain)
	*d = derived{strings.TrimSpace(plain.Name), strings.ToUpper(plain.Name)}
	return err
}

func (e *exactNumbers) UnmarshalJSON(text []byte) error {
	decoder := json.NewDecoder(strings.NewReader(string(text)))
	decoder.UseNumber()
	return decoder.Decode((*struct{ Values map[string]any })(e))
}

func loses[T any](t *testing.T, value T, text string) {
	t.Helper()
	_, err := Marshal(value)
	assert.ErrorIs(t, err, ErrLoss)
	assert.ErrorContains(t, err, text)
}

func keeps[T any](t *testing.T, value T) {
	t.Helper()
	encoded, err := Marshal(value)
	if assert.NoError(t, err) {
		assert.NoError(t, json.Unmarshal(encoded, new(T)))
	}
}

func TestMarshal_NamesTheLostPart(t *testing.T) {
	loses(t, struct{ Amount amount }{amount{4200}}, ".Amount.cents is unexported")
	loses(t, map[string][]*amount{"iban": {{}, {1}}}, "amount[][1].cents")
	loses(t, [1]amount{{1}}, "[0].cents")
	loses(t, struct{ amount }{amount{1}}, ".amount.cents")
	loses(t, &tree{Children: []*tree{{weight: 1}}}, ".Children[0].weight")
	loses(t, map[string]any{"a": []any{amount{1}}}, "[][0].cents")
	loses(t, pgconn.NewCommandTag("UPDATE 1"), "CommandTag.s")
	loses(t, url.URL{User: url.User("ann")}, ".User.username")
	loses(t, cyclic{cyclic: &cyclic{Name: "a"}}, ".cyclic has the JSON name")

	loses(t, struct {
		Base
		Other
	}{Other: Other{1}}, ".Other.ID has the JSON name")
	loses(t, struct {
		Base
		ID string
	}{Base: Base{1}}, ".Base.ID has the JSON name")
	loses(t, stamped{time.Now(), 1}, "stamped.ID is different")
	loses(t, []any{stamped{time.Now(), 1}}, "[0].ID is different")
	loses(t, struct {
		time.Time
		Amount *big.Int
	}{Amount: big.NewInt(1)}, ".Amount is different")
	loses(t, struct {
		derived
		Amount int
	}{Amount: 1}, ".Amount is different")
	loses(t, encodeOnly{1}, "encodeOnly.cents")
	loses(t, struct{ Password secret }{"x"}, ".Password is different")

	loses(t, struct{ Err error }{errors.New("declined")}, "cannot be decoded again")
	loses(t, errors.New("declined"), "cannot be decoded again")
	loses(t, struct{ *inner }{&inner{[]byte{1}}}, "cannot be decoded again")

	loses(t, struct{ Hash string }{"\xff"}, ".Hash is not valid UTF-8")
	loses(t, map[string]int{"\xff": 1}, "[key] is not valid UTF-8")

	for _, v := range []any{
		int64(large), int64(-large), uint64(large), new(int64(large)),
		[]int64{large},
		struct{ ID int64 }{large},
		big.NewInt(large), *big.NewInt(large), json.Number("0.12345678901234567890"), json.RawMessage(`{"id":1152921504606846977}`),
	} {
		_, err := Marshal(v)
		assert.ErrorIs(t, err, ErrLoss, "%T", v)
		_, err = Marshal(map[string]any{"id": v})
		assert.ErrorIs(t, err, ErrLoss, "%T in a map", v)
	}
	loses(t, struct{ ID any }{large}, ".ID is a number in an interface value")
}

func TestMarshal_AcceptsWhatJSONRestores(t *testing.T) {
	type mixed struct {
		Base
		inner
		unused int
		empty  []int
		cache  *int `json:"-"`
		mu     sync.Mutex
		Err    error
		Hook   func() `json:",omitzero"`
		None   []int  `json:",omitempty"`
		Nil    *[]int
		Raw    *json.RawMessage
		Zero   time.Time
		Total  big.Int `json:",omitzero"`
	}
	locked := &mixed{
		Base: Base{1}, inner: inner{[]byte{0xff}}, unused: 0, empty: []int{}, cache: new(1), None: []int{}, Nil: new([]int),
		Raw: new(json.RawMessage("null")), Zero: time.Time{}.In(time.FixedZone("", 0)),
	}
	locked.mu.Lock()
	keeps(t, locked)
	keeps(t, map[string]any{
		"count": 3, "power": int64(1 << 60), "ratio": float32(0.1), "none": nil, "at": time.Now(), "base": Base{1}, "bytes": []byte{0xff},
		"price": json.Number("19.990"), "small": big.NewInt(7), "raw": json.RawMessage(`[1e21, "1152921504606846977"]`), "secret": secret("x"),
		"quoted": struct {
			ID int64 `json:",string"`
		}{large},
	})
	keeps(t, struct {
		Base
		Key int `json:"ID"`
	}{Key: 1})
	keeps[any](t, nil)
	keeps[*amount](t, nil)
	keeps(t, amount{})
	keeps(t, `\ufffd`+"\ufffd")
	keeps(t, computed{1})
	keeps(t, derived{" ann", " ANN"})
	keeps(t, exactNumbers{map[string]any{"id": large, "ids": []int64{large}}})
	keeps(t, map[time.Time]computed{time.Now(): {1}})
}

func TestMarshal_UsesMethodsWithAPointerReceiver(t *testing.T) {
	encoded, err := Marshal(struct {
		Total, Zero big.Int
		Fee         both
	}{Total: *big.NewInt(large), Fee: both{5}})
	require.NoError(t, err)
	assert.Equal(t, `{"Total":1152921504606846977,"Zero":0,"Fee":"5"}`, string(encoded))
	loses(t, map[string]both{"a": {5}}, "cannot be decoded again")
}

func TestMarshal_SkipsTheCheckForCommonTypes(t *testing.T) {
	type common struct {
		Base
		At     time.Time
		Day    date
		Wait   time.Duration
		Host   netip.Addr
		Name   sql.NullString
		Paid   sql.NullTime
		Count  sql.Null[int64]
		Price  pgtype.Numeric
		Key    pgtype.UUID
		Total  *big.Int
		Share  *big.Rat
		Raw    json.RawMessage
		Number json.Number
		Tags   map[string][]string
		Next   *common
		cache  int `json:"-"`
	}
	assert.Equal(t, none, riskOf(reflect.TypeFor[common]()))
	keeps(t, common{At: time.Now(), Total: big.NewInt(large), Share: big.NewRat(1, 3), cache: 1})
}

func TestMarshalOneWay_ChecksOnlyWhatIsWritten(t *testing.T) {
	for _, v := range []any{nil, map[string]any{"id": large}, encodeOnly{1}, secret("x"), struct{ At json.Marshaler }{time.Now()}, *big.NewInt(1)} {
		_, err := MarshalOneWay(v)
		assert.NoError(t, err, "%T", v)
	}
	for _, v := range []any{amount{1}, map[string]any{"error": errors.New("declined")}, stamped{time.Now(), 1}, "\xff"} {
		_, err := MarshalOneWay(v)
		assert.ErrorIs(t, err, ErrLoss, "%T", v)
	}
}

func TestMarshal_CountsOnlyNesting(t *testing.T) {
	keeps(t, `"`+strings.Repeat("[", 3*MaxDepth))
	keeps(t, make([]struct{}, 3*MaxDepth))
	var deep any
	for range MaxDepth {
		deep = map[string]any{`\`: deep}
	}
	keeps(t, deep)
	_, err := Marshal([]any{deep})
	assert.ErrorIs(t, err, errTooDeep)
}

func TestCheckNumbers_FindsARoundedNumber(t *testing.T) {
	text := []byte(`{"ID":1152921504606846977,"Float":1.2345678901234568e18}`)
	assert.ErrorIs(t, CheckNumbers[any](text), ErrLoss)
	assert.ErrorContains(t, CheckNumbers[struct{ ID any }](text), ".ID is a number")
	assert.NoError(t, CheckNumbers[map[string]json.Number](text))
	assert.NoError(t, CheckNumbers[struct {
		ID    int64
		Float any
	}](text))
	assert.NoError(t, CheckNumbers[derived]([]byte(`{"Name":"ann"}`)))
}
