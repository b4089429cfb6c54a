package settleui_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
)

func TestText_CannotChangeTheWritingDirection(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		const text = "שלום \u202eabc\u2069"
		d.publish(1, settle.Message{Type: text, Key: text, Body: []byte(`{"to":"` + text + `"}`), Headers: settle.Headers{text: text}})
		v := d.standalone(settleui.Options{})
		for _, address := range []string{d.at("state", "ready"), d.at("job", "1")} {
			page := v.open(address).text()
			assert.Contains(t, page, `שלום \u202eabc\u2069`)
			assert.NotContains(t, page, "\u202e")
		}
		assert.Contains(t, v.open(d.at("job", "1", "body", "")).html, text, "a download is unchanged")
	})
}
