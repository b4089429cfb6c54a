package settleui

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/control"
)

func TestFormat_NumbersDurationsAndExcerpts(t *testing.T) {
	for n, want := range map[int]string{0: "0", 999: "999", 1000: "1,000", -1234567: "-1,234,567"} {
		assert.Equal(t, want, number(n))
	}
	for d, want := range map[time.Duration]string{
		0: "0 s", time.Microsecond: "<1 ms", 1500 * time.Microsecond: "1.5 ms", 12 * time.Millisecond: "12 ms",
		time.Second: "1 s", 59 * time.Second: "59 s", 90 * time.Minute: "2 h", 49 * time.Hour: "2 d",
	} {
		assert.Equal(t, want, span(d))
	}
	assert.Equal(t, "a b", cut(" a\n\tb ", 5))
	assert.Equal(t, "äbc…", cut("äbcdefg", 4))
}

func TestReadBody(t *testing.T) {
	for text, want := range map[string]body{
		`{"b":1.10,"a":[2]}`:                  {Kind: "JSON", Text: "{\n  \"b\": 1.10,\n  \"a\": [\n    2\n  ]\n}", Size: "18 bytes"},
		"plain\n":                             {Kind: "text", Text: "plain\n", Size: "6 bytes"},
		"":                                    {Kind: "text", Size: "0 bytes"},
		"\x00\x01":                            {Kind: "bytes", Text: "00000000  00 01                                             |..|\n", Size: "2 bytes"},
		strings.Repeat("[", 9000):             {Kind: "text", Text: strings.Repeat("[", 9000), Size: "9.0 kB"},
		strings.Repeat("ä", maxShown/2) + "ä": {Kind: "text", Text: strings.Repeat("ä", maxShown/2), Size: "262.1 kB", Cut: true},
	} {
		assert.Equal(t, want, readBody([]byte(text)))
	}
	deep := strings.Repeat("[", 9000) + strings.Repeat("]", 9000)
	assert.Equal(t, deep, readBody([]byte(deep)).Text, "deeply nested JSON must not be indented: it would take 80 MB")
}

// The recorder counts outcomes, estimates percentiles to within 20%, and forgets old slots.
func TestRecorder_SummarizesRecentOutcomes(t *testing.T) {
	var h history
	begin := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for i := range 100 {
		h.add(begin, settle.Settled{Verdict: settle.Verdict{Action: settle.ActionAck}, Duration: time.Duration(i+1) * time.Millisecond})
	}
	h.add(begin, settle.Settled{Verdict: settle.Verdict{Action: settle.ActionRelease}})
	h.add(begin.Add(slotLength), settle.Settled{Verdict: settle.Verdict{Action: settle.ActionDeadLetter}})
	h.add(begin.Add(slotLength), settle.Settled{Verdict: settle.Verdict{Action: settle.ActionAck}, Err: settle.ErrSessionLost})
	seen := newTraffic(h.last(begin.Add(slotLength)))
	assert.Equal(t, control.Counts{Completed: 100, Retried: 1, DeadLettered: 1}, seen.Total)
	assert.InEpsilon(t, 50*time.Millisecond, seen.P50, 0.2)
	assert.InEpsilon(t, 95*time.Millisecond, seen.P95, 0.2)
	assert.Equal(t, []string{"100", "50", "0"}, seen.Throughput.Y)

	seen = newTraffic(h.last(begin.Add(slotCount * slotLength)))
	assert.Equal(t, control.Counts{Retried: 1, DeadLettered: 1}, seen.Total, "the first slot is too old")
	for _, d := range []time.Duration{0, time.Nanosecond, time.Minute, 1000 * time.Hour} {
		var s spread
		s.add(d)
		assert.Positive(t, s.under(0.5))
	}
}
