package jsonvalue

import (
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestCheckExact(t *testing.T) {
	type line struct{ Cents int }
	type order struct {
		OK    bool `json:"ok"`
		Lines []line
		ByTag map[string]*line `json:",omitempty"`
		At    time.Time        `json:",omitzero"`
		Note  *string
	}
	for body, want := range map[string]string{
		`{"ok":false,"Lines":null}`:                          "",
		`{"OK":true,"lines":[{"Cents":0}],"Note":null}`:      "",
		`{"ok":true,"Lines":[],"At":"2027-01-01T00:00:00Z"}`: "",
		`null`:                                 "value is null",
		`{"Lines":[]}`:                         "value.ok is missing",
		`{"ok":null,"Lines":[]}`:               "value.ok is null",
		`{"ok":true,"Lines":[{"Cents":1},{}]}`: "value.Lines[1].Cents is missing",
		`{"ok":true,"Lines":[],"ByTag":{"a":{}}}`:     `value.ByTag["a"].Cents is missing`,
		`{"ok":true,"Lines":[],"At":null}`:            "value.At is null",
		`{"ok":true,"Lines":[],"Notes":"misspelled"}`: "unknown field",
	} {
		if err := CheckExact([]byte(body), reflect.TypeFor[order]()); want == "" {
			assert.NoError(t, err, body)
		} else {
			assert.ErrorContains(t, err, want, body)
		}
	}
	assert.NoError(t, CheckExact([]byte("null"), reflect.TypeFor[*order]()))
}
