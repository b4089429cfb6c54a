package settleui_test

import (
	"html"
	"net/http"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
)

var limitForm = regexp.MustCompile(`action="([^"]*)" aria-labelledby="set"`)

// saveLimit submits the page's form for a limit by key.
func (p view) saveLimit(key string, more ...string) view {
	action := html.UnescapeString(p.matchesOf(limitForm)[0])
	return p.visitor.post(action, append(more, "do", "set limit", "by", "key", "key", key, "concurrency", "2")...)
}

func storedLimits(t *testing.T, ctl *control.Control) []control.Limit {
	shared, err := ctl.Queue(t.Context(), "jobs/emails")
	require.NoError(t, err)
	return shared.Limits
}

func limitOfKey(key string) control.Limit {
	return control.Limit{By: control.ByKey, Key: key, Concurrency: 2}
}

func TestPauseForm_KeepsRejectedInput(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		page := d.standalone(settleui.Options{Control: newControl(d)}).post(limitsOfEmails, "do", "pause", "for", "2h", "until", "1999-01-01T00:00")
		assert.Equal(t, http.StatusBadRequest, page.code)
		assert.Contains(t, page.html, `<option value="2h" selected>`)
		assert.Contains(t, page.html, `name="until" value="1999-01-01T00:00"`)
	})
}

func TestLimitForm_EditMovesALimitToAnotherValue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		page := d.standalone(settleui.Options{Control: ctl}).open(limitsOfEmails).saveLimit("").saveLimit("acne").saveLimit("globex")
		edit := page.follow("Edit the limit for key = acne")
		for key, want := range map[string]string{"globex": "already has a limit", "": "only from one value to another"} {
			assert.Contains(t, edit.saveLimit(key).text(), want)
		}
		general := page.follow("Edit the limit for each key")
		assert.NotContains(t, general.html, `<input name="key"`)
		assert.Equal(t, http.StatusBadRequest, general.saveLimit("initech").code, "it would lift the general limit")

		rejected := edit.saveLimit("acme", "rate", "fast")
		assert.Contains(t, rejected.html, `name="key" value="acme"`)
		rejected.saveLimit("acme")
		assert.Equal(t, []control.Limit{limitOfKey(""), limitOfKey("acme"), limitOfKey("globex")}, storedLimits(t, ctl))
	})
}

func TestLimitForm_ConfirmsAndQuotesOuterSpaces(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		page := d.standalone(settleui.Options{Control: ctl}).open(limitsOfEmails)
		for _, key := range []string{"acme ", "\tacme", "acme\u00a0", "acme\u200b", " "} {
			asked := page.saveLimit(key, "confirmed", "other ")
			assert.Equal(t, http.StatusBadRequest, asked.code, "%q", key)
			assert.Contains(t, asked.html, `name="confirmed" value="`+key+`">`)
		}
		require.Empty(t, storedLimits(t, ctl))

		page = page.saveLimit("acme ", "confirmed", "acme ")
		assert.Equal(t, []control.Limit{limitOfKey("acme ")}, storedLimits(t, ctl))
		edit := page.follow(`Edit the limit for key = "acme "`)
		assert.Equal(t, http.StatusOK, edit.saveLimit("acme ").code, "it was confirmed before")
		edit.saveLimit("acme")
		assert.Equal(t, []control.Limit{limitOfKey("acme")}, storedLimits(t, ctl))
	})
}
