package jsonvalue

import (
	"encoding/json/jsontext"
	"encoding/json/v2"
	"net/netip"
	"testing"
	"uuid"

	"github.com/stretchr/testify/assert"
)

type (
	streamed       struct{ cents int64 }
	streamedSecret string
	appendedSecret string
	host           struct{ netip.Addr }
	endpoint       struct{ netip.Addr }
)

func (s streamed) MarshalJSONTo(e *jsontext.Encoder) error { return json.MarshalEncode(e, s.cents) }

func (s *streamed) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	return json.UnmarshalDecode(d, &s.cents)
}

func (streamedSecret) MarshalJSONTo(e *jsontext.Encoder) error { return json.MarshalEncode(e, "***") }

func (appendedSecret) AppendText(b []byte) ([]byte, error) { return append(b, "***"...), nil }

func (e endpoint) MarshalText() ([]byte, error) { return []byte(e.String() + ":80"), nil }

func TestMarshal_RejectsAnOverriddenMarshalText(t *testing.T) {
	address := netip.MustParseAddr("127.0.0.1")
	keeps(t, []host{{address}})
	loses(t, []endpoint{{address}}, "[0] is encoded by the AppendText method")
	_, err := MarshalOneWay(struct{ To endpoint }{endpoint{address}})
	assert.ErrorIs(t, err, ErrLoss)
}

func TestMarshal_KnowsStreamingAndAppendingMethods(t *testing.T) {
	keeps(t, struct{ Price streamed }{streamed{4200}})
	keeps(t, struct{ ID uuid.UUID }{uuid.New()})
	loses(t, struct{ Password streamedSecret }{"x"}, ".Password is different")
	loses(t, struct{ Password appendedSecret }{"x"}, ".Password is different")
}

func TestMarshal_FollowsTheEmbedOption(t *testing.T) {
	type hiding struct {
		Order Base `json:",embed"`
		ID    string
	}
	loses(t, hiding{Order: Base{1}}, ".Order.ID has the JSON name")
	_, err := MarshalOneWay(hiding{Order: Base{1}})
	assert.ErrorIs(t, err, ErrLoss)
	keeps(t, hiding{ID: "a"})

	type open struct {
		Cents int
		Rest  map[string]int `json:",embed"`
	}
	keeps(t, open{1, map[string]int{"fee": 2}})
	repeated := open{1, map[string]int{"Cents": 2}}
	loses(t, repeated, "is different")
	loses(t, []any{repeated}, "is different")
	_, err = MarshalOneWay(repeated)
	assert.ErrorIs(t, err, ErrLoss)
}

func TestMarshal_RejectsAKeyThatDecodingChanges(t *testing.T) {
	loses(t, map[any]int{1: 1}, "[key] is decoded as another key")
	loses(t, map[*int]int{new(1): 1}, "[key] is decoded as another key")
	loses(t, map[any]int{"\xff": 1}, "[key] is not valid UTF-8")
	_, err := MarshalOneWay(map[string]any{"counts": map[any]int{1: 1, "1": 2}})
	assert.ErrorIs(t, err, ErrLoss)
	type name string
	_, err = MarshalOneWay(map[any]int{name("a"): 1, "a": 2})
	assert.ErrorIs(t, err, ErrLoss)
	keeps(t, map[any]int{"a": 1})
	keeps(t, map[float64]int{1.5: 1})
}
