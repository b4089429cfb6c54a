package settletest

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

func TestRetries_DetectsEchoes(t *testing.T) {
	type delivery struct{ consumer, attempt int }
	for name, c := range map[string]struct {
		deliveries []delivery
		echo       bool
	}{
		"retries alternate":              {[]delivery{{1, 1}, {2, 2}, {1, 3}}, false},
		"first attempt at both":          {[]delivery{{1, 1}, {2, 1}}, false},
		"retry at both":                  {[]delivery{{1, 1}, {1, 2}, {2, 2}}, true},
		"retry at both, count reset":     {[]delivery{{2, 1}, {1, 2}, {2, 1}}, true},
		"retry twice at the same, reset": {[]delivery{{2, 1}, {1, 2}, {1, 1}}, false},
	} {
		var seen retries
		for _, d := range c.deliveries {
			seen.by(d.consumer, ack)(t.Context(), &settle.Delivery{Body: body("m00"), Attempt: d.attempt})
		}
		assert.Equal(t, c.echo, seen.echo.Load() != nil, name)
	}
}
