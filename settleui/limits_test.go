package settleui_test

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

const limitsOfEmails = "?view=limits&queue=jobs%2Femails"

func newControl(d *database) *control.Control {
	ctl := control.New(d.DB, control.Options{Logger: d.log.logger()})
	require.NoError(d.t, ctl.CreateTable(d.t.Context()))
	return ctl
}

func TestPause_AppliesToAllReplicas(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		first := d.consume(ctl)
		second := d.consume(newControl(d))
		first.await("", "active Pause")
		assert.Contains(t, first.open("").text(), "Pause and Resume apply to all processes")

		assert.Contains(t, first.open("").submit().text(), "paused Resume")
		assert.Contains(t, second.open("").text(), "paused Resume", "the shared state shows immediately")
		first.await("", "paused in all processes")
		second.await("", "paused in all processes")
		assert.Contains(t, second.open("").submit().text(), "active Pause")
		first.await("", "open for")

		until := time.Now().UTC().Add(48 * time.Hour).Truncate(time.Minute)
		assert.Contains(t, first.post(limitsOfEmails, "do", "pause", "until", until.Format("2006-01-02T15:04")).text(), "paused, resumes in 2 d")
		for _, bad := range [][]string{{"until", "1999-01-01T00:00"}, {"until", "soon"}, {"for", "-5m"}} {
			assert.Equal(t, http.StatusBadRequest, first.post(limitsOfEmails, append(bad, "do", "pause")...).code, bad)
		}
		shared, err := ctl.Queue(t.Context(), "jobs/emails")
		require.NoError(t, err)
		assert.True(t, until.Equal(shared.PausedUntil))
		assert.Contains(t, second.post(limitsOfEmails, "do", "pause", "for", "2h").text(), "paused, resumes in 2 h")
		for _, want := range []string{`msg="queue paused in all processes from web UI" queue=jobs/emails until=`, `msg="queue resumed in all processes from web UI"`} {
			assert.Contains(t, d.log.String(), want)
		}
	})
}

func TestPause_WithoutControlSaysThatItIsLocal(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		v := &visitor{t: t, page: serve(t, settleui.Options{}).page}
		assert.Contains(t, v.open("").text(), "Pause apply to this process only")
		assert.Contains(t, v.post(dead(), "do", "pause", "for", "5m").text(), "needs shared control")
	})
}

func TestLimits_AreChangedAndShowTheirUse(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		v := d.standalone(settleui.Options{Control: ctl})
		limits := func() []control.Limit {
			shared, err := ctl.Queue(t.Context(), "jobs/emails")
			require.NoError(t, err)
			return shared.Limits
		}
		set := func(fields ...string) view { return v.post(limitsOfEmails, append(fields, "do", "set limit")...) }
		assert.Contains(t, set("by", "header", "header", "tenant", "concurrency", "2").text(), "No consumer with Runtime.Control")
		set("by", "header", "header", "tenant", "key", "big", "concurrency", "1", "rate", "50.5", "burst", "3")
		for want, fields := range map[string][]string{
			"a rate or both":          {"by", "key"},
			"needs a header name":     {"by", "header", "concurrency", "1"},
			"a positive whole number": {"concurrency", "1.5"},
			`rate "NaN" is invalid`:   {"rate", "NaN"},
		} {
			page := set(fields...)
			assert.Equal(t, http.StatusBadRequest, page.code)
			assert.Contains(t, page.text(), want)
		}
		general := control.Limit{By: control.ByHeader("tenant"), Concurrency: 2}
		assert.Equal(t, []control.Limit{general, {By: general.By, Key: "big", Concurrency: 1, Rate: 50.5, Burst: 3}}, limits())

		d.publish(1, settle.Message{Type: "hang", Headers: settle.Headers{"tenant": "big"}})
		d.publish(2, settle.Message{Type: "hang", Headers: settle.Headers{"tenant": "small"}})
		d.consume(ctl)
		d.await(sqlq.JobRunning, 3)
		v.await("?view=limits", "each header tenant 2 – 2 of 2 running small at limit Edit")
		v.await("?view=limits", "header tenant = big 1 50.5/s, burst 3 1 of 1 running big")

		edit := v.open("").follow("2 limits").follow("Edit the limit for header tenant = big")
		assert.Contains(t, edit.html, `name="rate" value="50.5"`)
		v.post(edit.address, "do", "remove limit")
		assert.Equal(t, []control.Limit{general}, limits())
		again := v.post(edit.address, "do", "remove limit")
		assert.Equal(t, http.StatusGone, again.code)
		assert.Contains(t, again.text(), "already been removed")
		for _, want := range []string{`msg="limit set from web UI" queue=jobs/emails by=header:tenant key=big concurrency=1 rate=50.5`, `msg="limit removed from web UI"`} {
			assert.Contains(t, d.log.String(), want)
		}
	})
}

func TestQueues_AreListedWhileControlIsUnavailable(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{})
		v := d.standalone(settleui.Options{Control: control.New(d.DB, control.Options{})}) // its table is missing
		home := v.open("")
		assert.Contains(t, home.text(), "settle_control")
		assert.NotContains(t, home.text(), "active")
		assert.Len(t, home.follow("1 ready").ids(), 1)
		assert.Equal(t, http.StatusBadGateway, v.post(d.at(), "do", "pause").code)
		assert.Contains(t, d.log.String(), "change from web UI failed")
	})
}

func TestLimitForm_OffersAnExemptionInsteadOfZero(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		v := d.standalone(settleui.Options{Control: ctl})
		set := func(fields string) view {
			return v.post(limitsOfEmails, strings.Split("do,set limit,by,key,"+fields, ",")...)
		}
		stored := func() []control.Limit {
			shared, err := ctl.Queue(t.Context(), "jobs/emails")
			require.NoError(t, err)
			return shared.Limits
		}
		form := v.open(limitsOfEmails).html
		assert.Regexp(t, `<select name="effect">\s*<option value="limit">`, form)

		for fields, want := range map[string]string{
			"effect,limit,key,acme,concurrency,0":         "0 is rejected",
			"effect,limit,key,acme,rate,0.0":              "0 is rejected",
			"effect,limit,key,acme,concurrency,00,rate,5": "0 is rejected",
			"effect,limit,concurrency,2,rate,1e-400":      "0 is rejected",
			"effect,limit,key,acme":                       "enter a concurrency, a rate or both",
			"key,acme,concurrency,0":                      "0 is rejected",
			"effect,exempt":                               "an exemption needs the value",
			"effect,exempt,key,acme,concurrency,2":        "an exemption has no concurrency",
			"effect,exempt,key,acme,burst,1":              "an exemption has no concurrency",
			"effect,stop,key,acme":                        `unknown effect "stop"`,
		} {
			page := set(fields)
			assert.Equal(t, http.StatusBadRequest, page.code, fields)
			assert.Contains(t, page.text(), want, fields)
		}
		require.Empty(t, stored())

		page := set("effect,exempt,key,acme")
		assert.Equal(t, []control.Limit{{By: control.ByKey, Key: "acme"}}, stored())
		assert.Contains(t, page.text(), "key = acme – – exempt")
		assert.Contains(t, page.follow("Edit").html, `<option value="exempt" selected>`)
		set("effect,limit,key,acme,concurrency,1,rate,0.0000001")
		assert.Equal(t, []control.Limit{{By: control.ByKey, Key: "acme", Concurrency: 1, Rate: 1e-7}}, stored())
	})
}

func TestLimitForm_LiftsOnlyWhatIsNone(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		v := d.standalone(settleui.Options{Control: ctl})
		set := func(fields string) view {
			return v.post(limitsOfEmails, strings.Split("do,set limit,effect,limit,by,key,"+fields, ",")...)
		}
		require.Equal(t, http.StatusOK, set("concurrency,2").code)
		for _, fields := range []string{"rate,5", "key,acme,rate,5"} {
			page := set(fields)
			assert.Equal(t, http.StatusBadRequest, page.code, fields)
			assert.Contains(t, page.text(), "enter the concurrency 2 to keep it, or none to lift it", fields)
		}
		require.Equal(t, http.StatusOK, set("key,acme,concurrency,none,rate,5").code)
		require.Equal(t, http.StatusOK, set("key,acme,rate,6").code)
		shared, err := ctl.Queue(t.Context(), "jobs/emails")
		require.NoError(t, err)
		assert.Equal(t, []control.Limit{{By: control.ByKey, Concurrency: 2}, {By: control.ByKey, Key: "acme", Rate: 6}}, shared.Limits)
	})
}
