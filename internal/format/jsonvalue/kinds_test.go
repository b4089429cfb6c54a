package jsonvalue

import (
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/big"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgtype"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// invoice has both JSON methods, embeds a type with the same methods, and its lines point back to it.
type (
	invoice struct {
		time.Time
		Lines []*line
	}
	line struct {
		Cents   int
		Invoice *invoice
		Next    *line
	}
	flatInvoice struct {
		At    time.Time
		Cents []int
	}
)

func newInvoice(at time.Time, cents ...int) *invoice {
	v := &invoice{Time: at}
	for i, c := range cents {
		v.Lines = append(v.Lines, &line{Cents: c, Invoice: v})
		v.Lines[max(0, i-1)].Next = v.Lines[i]
	}
	return v
}

func (v *invoice) MarshalJSON() ([]byte, error) {
	flat := flatInvoice{At: v.Time}
	for _, l := range v.Lines {
		flat.Cents = append(flat.Cents, l.Cents)
	}
	return json.Marshal(flat)
}

func (v *invoice) UnmarshalJSON(text []byte) error {
	var flat flatInvoice
	err := json.Unmarshal(text, &flat)
	*v = *newInvoice(flat.At, flat.Cents...)
	for _, l := range v.Lines {
		l.Invoice = v
	}
	return err
}

func TestMarshal_AcceptsACycleThatMethodsRestore(t *testing.T) {
	v := newInvoice(time.Now(), make([]int, 300)...)
	keeps(t, v)
	keeps(t, map[string]any{"invoice": v})
	_, err := MarshalOneWay(v)
	assert.NoError(t, err)

	v.Lines[299].Next = v.Lines[0]
	loses(t, v, "is different")
	loses(t, newInvoice(time.Now(), make([]int, 20*MaxDepth)...), "nested too deeply")
}

func TestMarshal_RejectsACycleInTheJSON(t *testing.T) {
	ring := &line{}
	ring.Next = ring
	self := map[string]any{}
	self["self"] = self
	list := []any{nil}
	list[0] = list
	for _, v := range []any{ring, self, list} {
		_, err := Marshal(v)
		assert.ErrorContains(t, err, "cycle", "%T", v)
	}
}

func TestMarshal_IgnoresTheStateOfLocks(t *testing.T) {
	v := &struct {
		sync.Mutex
		*sync.RWMutex
		Guard sync.Mutex
		Items []string
	}{RWMutex: new(sync.RWMutex), Items: []string{"a"}}
	v.Mutex.Lock()
	v.RLock()
	v.Guard.Lock()
	keeps(t, v)
}

func TestMarshal_RejectsAnIntegerThatAFloatOnlyPrints(t *testing.T) {
	const id = 1234567890123456800 // its float64 is ...768
	for _, v := range []any{int64(id), int64(-id), uint64(id), big.NewInt(id), json.Number(fmt.Sprint(id)), json.RawMessage(fmt.Sprint(id))} {
		loses(t, map[string]any{"id": v}, "is a number in an interface value")
	}
	assert.ErrorIs(t, CheckNumbers[any]([]byte(fmt.Sprint(id))), ErrLoss)
	keeps(t, []any{float64(id), int64(1234567890123456768), json.Number("-0"), json.Number("0.000"), json.Number("1200"), json.Number("12.5E+3")})
	keeps(t, []any{json.Number("0.1000000000000000055511151231257827021181583404541015625")})
}

func TestRoundsNumber_AllocatesLittleForAMillionDigits(t *testing.T) {
	for _, number := range []string{strings.Repeat("7", 1e6), "0." + strings.Repeat("7", 1e6), "0." + strings.Repeat("0", 1e6) + "1"} {
		// Arithmetic on all the digits would allocate thousands of times.
		assert.Less(t, testing.AllocsPerRun(1, func() { assert.True(t, roundsNumber(number)) }), 30.0)
	}
}

func TestMarshal_KeepsTheInstantOfATime(t *testing.T) {
	newYork := time.FixedZone("LMT", -(4*3600 + 56*60 + 2))
	type times struct {
		Plain   time.Time
		Pointer *time.Time
		Day     date
		Null    sql.NullTime
		Column  pgtype.Timestamptz
		Keys    map[time.Time]bool
		Any     any
		Local   time.Time
		Checked computed // makes Marshal decode the value
	}
	local := time.Date(2027, 1, 8, 9, 0, 0, 0, time.FixedZone("", 3600))
	for _, at := range []time.Time{time.Time{}.In(newYork), time.Date(1880, 5, 1, 0, 0, 0, 1, newYork)} {
		encoded, err := Marshal(times{
			at, &at,
			date{at},
			sql.NullTime{Time: at, Valid: true},
			pgtype.Timestamptz{Time: at, Valid: true},
			map[time.Time]bool{at: true},
			at, local,
			computed{},
		})
		require.NoError(t, err)
		var got times
		require.NoError(t, json.Unmarshal(encoded, &got))
		for i, restored := range []time.Time{got.Plain, *got.Pointer, got.Day.Time, got.Null.Time, got.Column.Time} {
			assert.True(t, at.Equal(restored), "field %d is %v", i, restored)
		}
		assert.Equal(t, map[time.Time]bool{at.UTC(): true}, got.Keys)
		assert.Equal(t, at.UTC().Format(time.RFC3339Nano), got.Any)
		assert.Contains(t, string(encoded), "2027-01-08T09:00:00+01:00")

		loses(t, []any{at, at.Format(time.RFC3339Nano)}, "convert the time with UTC")
	}
}

type (
	quotedTag struct {
		Amount int `json:"amount"`
		Share  int `json:"amount's"` //lint:ignore SA5008 the invalid tag is the subject
	}
	formatTag struct {
		Day time.Time `json:"day,format:DateOnly"`
	}
)

func TestMarshal_RejectsATypeWithABrokenTag(t *testing.T) {
	loses(t, quotedTag{}, "quotedTag.Share has a quote or a backslash in its tag, so it has the JSON name of Amount")
	loses(t, map[string][]*formatTag{}, "formatTag.Day has the tag option format")
	loses(t, []any{quotedTag{Share: 1}}, ".Share has the JSON name")
	keeps(t, struct {
		Share int `json:"amount's"` //lint:ignore SA5008 the invalid tag is the subject
	}{1})
}

type refusing string

var errRefused = errors.New("refused")

func (r refusing) MarshalText() ([]byte, error) {
	return nil, fmt.Errorf("%w: %s", errRefused, string(r))
}

func TestMarshal_QuotesNoDataInErrors(t *testing.T) {
	const email = "ann@example.com"
	type priced struct{ Price float64 }
	for want, v := range map[string]any{
		".Lines[].Price has an unsupported value": struct{ Lines map[string]*priced }{map[string]*priced{email: {math.NaN()}}},
		"[] has the unsupported type chan int":    map[string]any{email: map[string]chan int{email: nil}},
		".To is rejected by the encoding method":  struct{ To refusing }{email},
		"encoding method of":                      map[struct{ refusing }]int{{email}: 1},
		"map[string]json":                         map[string]json.Number{email: email},
		"map[string]map":                          map[string]map[[1]int]int{email: {{1}: 1}},
		"[] is rejected by":                       map[string]json.RawMessage{email: json.RawMessage(`{"` + email + `":x}`)},
	} {
		_, err := MarshalOneWay(v)
		if assert.ErrorContains(t, err, want) {
			assert.NotContains(t, err.Error(), email)
		}
	}
	_, err := Marshal(refusing(email))
	assert.ErrorIs(t, err, errRefused)
}

// Unique keys and idempotency keys derive from the stored text, so its form must not change.
func TestMarshal_KeepsBytesButNotTheFormOfRawJSON(t *testing.T) {
	const signed = `{"a": "b&c"}`
	type webhook struct {
		Raw   json.RawMessage
		Bytes []byte
	}
	encoded, err := Marshal(webhook{json.RawMessage(signed), []byte(signed)})
	require.NoError(t, err)
	var got webhook
	require.NoError(t, json.Unmarshal(encoded, &got))
	assert.Equal(t, `{"a":"b\u0026c"}`, string(got.Raw))
	assert.Equal(t, signed, string(got.Bytes))
}
