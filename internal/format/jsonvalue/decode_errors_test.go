package jsonvalue

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var errChecksum = errors.New("wrong checksum")

type iban string

func (*iban) UnmarshalJSON(text []byte) error { return fmt.Errorf("IBAN %s: %w", text, errChecksum) }

type audit struct{ Seen time.Time }

type customer struct {
	audit
	Born    time.Time `json:"born"`
	Card    int32     `json:"card"`
	Quoted  int       `json:"quoted,string"`
	Account *iban
	Host    netip.Addr
	Items   []struct{ Price int }
	ByEmail map[string]time.Time
	ByID    map[int]string
	Next    *customer
	Photo   []byte
	Any     any
	Wrapped wrapped
}

// wrapped fails with an error of encoding/json, whose position is relative to the value.
type wrapped struct{}

func (*wrapped) UnmarshalJSON(text []byte) error { return json.Unmarshal(text, new(map[string]int)) }

func TestUnmarshal_ErrorQuotesNothingOfTheBody(t *testing.T) {
	for body, want := range map[string]string{
		`{"born": "31.12.1980"}`:                     `field "born": the JSON string at offset 9 is not a valid time.Time`,
		` {"x":[1], "CARD":4111111111111111}`:        `field "card": the JSON number at offset 18 is not a valid int32`,
		`{"quoted":"4111 1111"}`:                     `field "quoted": the JSON string at offset 10 is not a valid int`,
		`{"Account":"DE02120300"}`:                   `field "Account": the JSON string at offset 11 is not a valid jsonvalue.iban`,
		`{"Host":"ann.example"}`:                     `field "Host": the JSON string at offset 8 is not a valid netip.Addr`,
		`{"Seen":true}`:                              `field "Seen": the JSON boolean at offset 8 is not a valid time.Time`,
		`{"Items":[{"Price":1},{"Price":"4111"}]}`:   `field "Items[].Price": the JSON string at offset 31 is not a valid int`,
		`{"ByEmail":{"ann@example.com":"1.1.80"}}`:   `field "ByEmail[]": the JSON string at offset 30 is not a valid time.Time`,
		`{"ByID":{"ann@example.com":"x"}}`:           `field "ByID[]": the JSON key at offset 9 is not a valid int`,
		`{"Next":{"Next":{"card":"4111"}},"card":1}`: `field "Next.Next.card": the JSON string at offset 24 is not a valid int32`,
		`{"Items":{"ann":1}}`:                        `field "Items": the JSON object at offset 9 is not a valid []struct { Price int }`,
		`{"Next": [ "ann" ]}`:                        `field "Next": the JSON array at offset 9 is not a valid jsonvalue.customer`,
		`{"born":{"ann":1}}`:                         `field "born": the JSON object at offset 8 is not a valid time.Time`,
		`{"Host": 4111}`:                             `field "Host": the JSON number at offset 9 is not a valid netip.Addr`,
		`{"quoted":4111}`:                            `field "quoted": the JSON number at offset 10 is not a valid int`,
		`{"Photo":"ann!"}`:                           `field "Photo": the JSON string at offset 9 is not a valid []uint8`,
		`{"Any":{"ann":1e999}}`:                      `field "Any": the JSON number at offset 14 is not a valid float64`,
		`{"Wrapped":{"ann":"x"}}`:                    `field "Wrapped": the JSON object at offset 11 is not a valid jsonvalue.wrapped`,
		`4111111111111111`:                           `the JSON number at offset 0 is not a valid jsonvalue.customer`,
		`{"card":41x1}`:                              `invalid JSON at offset 11: invalid character 'x' after object key:value pair`,
		`{"Host":"a\usecret"}`:                       `invalid JSON at offset 16: invalid escape sequence`,
		``:                                           `invalid JSON at offset 0: unexpected end of JSON input`,
	} {
		assert.EqualError(t, Unmarshal([]byte(body), "", new(customer)), want, body)
	}
}

func TestUnmarshal_ErrorWrapsThatOfTheDecoder(t *testing.T) {
	require.ErrorIs(t, Unmarshal([]byte(`{"Account":"DE02"}`), "", new(customer)), errChecksum)
}

func TestUnmarshal_ErrorOfADeepBodyIsShort(t *testing.T) {
	const depth = 9000
	err := Unmarshal([]byte(strings.Repeat(`{"Next":`, depth)+"1"+strings.Repeat("}", depth)), "", new(customer))
	require.Error(t, err)
	assert.Equal(t, maxPath/len(".Next")+1, strings.Count(err.Error(), "Next"))
}

func TestUnmarshal_ErrorOfALongArrayNamesTheElement(t *testing.T) {
	body := `{"Items":[` + strings.Repeat(`{},`, 10_000) + `"4111"]}`
	assert.EqualError(t, Unmarshal([]byte(body), "", new(customer)), `field "Items[]": the JSON string at offset 30010 is not a valid struct { Price int }`)
}

// json/v2 rejects a struct without exported fields, but encoding/json decodes it.
func TestUnmarshal_ErrorBlamesNoValidField(t *testing.T) {
	type opaque struct{ _ int }
	type order struct {
		Extra opaque
		Count int
	}
	assert.EqualError(t, Unmarshal([]byte(`{"Extra":{"a":1},"Count":"x"}`), "", new(order)), `the JSON object at offset 0 is not a valid jsonvalue.order`)
}
