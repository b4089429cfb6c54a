package settleui_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
)

func TestPauseForm_PausesAndResumesOneValue(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		v := d.consume(ctl)
		v.await("", "active Pause")
		stored := func() []control.KeyPause {
			q, err := ctl.Queue(t.Context(), "jobs/emails")
			require.NoError(t, err)
			assert.False(t, q.Paused)
			return q.KeyPauses
		}
		pause := func(fields ...string) view { return v.post(limitsOfEmails, append(fields, "do", "pause")...) }
		for _, bad := range [][]string{
			{"value", "acme"},
			{"field", "key"},
			{"header", "tenant"},
			{"field", "header", "value", "acme"},
			{"field", "tenant", "value", "acme"},
			{"field", "key", "value", "acme", "for", "-5m"},
		} {
			assert.Equal(t, http.StatusBadRequest, pause(bad...).code, bad)
		}
		asked := pause("field", "key", "value", "acme ")
		assert.Contains(t, asked.html, `name="value" value="acme "`)
		assert.Contains(t, asked.html, `name="confirmed" value="acme ">`)
		require.Empty(t, stored())

		pause("field", "key", "value", "acme ", "confirmed", "acme ")
		page := pause("field", "header", "header", "tenant", "value", "<b>", "for", "2h")
		assert.Contains(t, page.html, "header tenant = &lt;b&gt;")
		assert.Contains(t, page.text(), `key = "acme " not by itself`)
		assert.Contains(t, v.open("").text(), "2 values paused")
		found := v.open("?view=limits&name=acm").text()
		assert.Contains(t, found, `key = "acme "`)
		assert.NotContains(t, found, "header tenant")
		require.Len(t, stored(), 2)
		assert.WithinDuration(t, time.Now().Add(2*time.Hour), stored()[0].Until, time.Minute)

		assert.Contains(t, page.html, `action="?by=header%3Atenant&amp;key=%3Cb%3E&amp;queue=jobs%2Femails&amp;view=limits"`)
		v.post(limitsOfEmails+"&by=header%3Atenant&key=%3Cb%3E", "do", "resume value")
		assert.Equal(t, []control.KeyPause{{By: control.ByKey, Key: "acme "}}, stored())
		for _, action := range []string{"paused", "resumed"} {
			assert.Contains(t, d.log.String(), `msg="value `+action+` in all processes from web UI" queue=jobs/emails by=header:tenant key=<b>`)
		}
	})
}

func TestPausedValues_RevealNoHiddenKey(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		d.consume(ctl).await("", "active Pause")
		require.NoError(t, ctl.PauseKey(t.Context(), "jobs/emails", control.KeyPause{By: control.ByKey, Key: "acme-secret"}))
		maySee := func(_ *http.Request, f settleui.Field) bool { return f != settleui.FieldKeys }
		v := d.standalone(settleui.Options{Control: ctl, MaySee: maySee})
		assert.Contains(t, v.open("").text(), "Some jobs are paused")
		assert.Contains(t, v.open(limitsOfEmails).text(), "key = (hidden)")
		assert.Contains(t, v.open("?view=limits&name=acme").text(), "No queue or value matches")
		for _, address := range []string{"", "?view=limits", limitsOfEmails} {
			assert.NotContains(t, v.open(address).html, "acme-secret", address)
		}
		assert.Equal(t, http.StatusForbidden, v.post(limitsOfEmails, "do", "pause", "field", "key", "value", "ann").code)
		assert.Equal(t, http.StatusForbidden, v.post(limitsOfEmails+"&by=key&key=acme-secret", "do", "resume value").code)
	})
}
