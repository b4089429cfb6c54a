package settleui_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
)

func TestReasons_NameAChildAndHideItsKey(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		p := newPipeline(t)
		ctl := control.New(p.docs, control.Options{})
		visit := func(o settleui.Options) *visitor {
			o.Control = ctl
			return p.visitor(o)
		}
		all := visit(settleui.Options{})
		require.NoError(t, ctl.PauseKey(t.Context(), "pages", control.KeyPause{By: control.ByKey, Key: "<b>acme"}))
		require.NoError(t, ctl.SetLimit(t.Context(), "pages", control.Limit{By: control.ByHeader("Tenant"), Concurrency: 1}))
		require.NoError(t, ctl.SetLimit(t.Context(), "pages", control.Limit{Concurrency: 5}))
		time.Sleep(2 * time.Second)
		id, err := document.Enqueue(t.Context(), p.docs, []string{"x"}, job.Key("<b>acme"))
		require.NoError(t, err)
		address := "?" + form("source", p.docs.Name(), "job", id).Encode()
		all.await(address, `Job #2 waits for the pause of key "<b>acme".`)
		assert.NotContains(t, all.open(address).html, "<b>acme")
		assert.Contains(t, all.open(address).follow("Job #2").text(), `Waits for the pause of key "<b>acme".`)

		withoutKeys := visit(hiding(settleui.FieldKeys))
		text := withoutKeys.open(address).text()
		assert.Contains(t, text, "Job #2 waits for a pause.")
		assert.NotContains(t, text, "acme")

		assert.Regexp(t, `whole queue 5 – idle 1 ready job Edit .* each header Tenant 1 – idle No recent job has matched it`, all.open("?"+form("view", "limits", "queue", "jobs/pages").Encode()).text())

		require.NoError(t, ctl.PauseKey(t.Context(), "pages", control.KeyPause{By: control.ByType, Key: "embde"}))
		text = all.open("?" + form("view", "limits", "queue", "jobs/pages").Encode()).text()
		assert.Contains(t, text, "embde No recent job has matched it")
		assert.Equal(t, 2, strings.Count(text, "No recent job"), "the paused key has a job")

		b, err := p.batches.Create(t.Context(), batch.StallAfter(time.Microsecond))
		require.NoError(t, err)
		_, err = embed.Enqueue(t.Context(), b, "x", job.Key("<b>acme"))
		require.NoError(t, err)
		time.Sleep(time.Second)
		for _, page := range []string{"?", "?" + form("view", "batches", "queue", "jobs", "id", b.ID()).Encode()} {
			all.await(page, `waits for the pause of key "<b>acme"`)
			withoutKeys.await(page, `in the queue "pages" is waiting.`)
			assert.NotContains(t, withoutKeys.open(page).html, "acme")
		}
	})
}
