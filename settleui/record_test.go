package settleui_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
)

func TestJobPages_ShowTheRecord(t *testing.T) {
	services.Extended(t)
	onFakeClock(t, func(t *testing.T) {
		const markup = "<img src=x>é\u202e"
		d := newDatabase(t)
		d.emails = d.Queue(sqlq.Jobs("recorded", "emails"))
		require.NoError(t, d.emails.CreateTable(t.Context()))
		export := job.Define[string]("export")
		router := job.NewRouter()
		release := make(chan struct{})
		export.Work(router, func(ctx context.Context, plan string, delivery *settle.Delivery) error {
			_, err := job.Step(ctx, "query "+markup, func(context.Context) (string, error) { return "rows " + markup, nil })
			err = errors.Join(err, job.SetProgress(ctx, 3, 10, markup), job.SetResult(ctx, "url "+markup))
			switch {
			case plan == "sleep":
				return job.Sleep(ctx, "cooling-off", time.Hour)
			case plan == "hang":
				<-release
			case plan == "fail" || delivery.Attempt == 1:
				panic("boom " + markup)
			}
			return err
		})
		ids := map[string]string{}
		for _, plan := range []string{"succeed", "fail", "sleep", "hang", "cancel"} {
			var err error
			ids[plan], err = export.Enqueue(t.Context(), d.emails, plan)
			require.NoError(t, err)
		}
		require.NoError(t, d.emails.Cancel(t.Context(), ids["cancel"]))
		rt := &settle.Runtime{Logger: d.log.logger()}
		rt.Handle(d.emails, router.Handler(), settle.Options{Workers: 2, MaxAttempts: 2, DeadLetter: "emails.dead", Backoff: settle.Backoff{Base: tick, Max: tick}})
		run(t, rt)
		t.Cleanup(func() { close(release) })
		d.await(sqlq.JobCompleted, 2)
		d.await(sqlq.JobDead, 1)
		d.await(sqlq.JobScheduled, 1)

		v := d.standalone(settleui.Options{})
		v.await(d.at("state", "running"), "3 of 10")
		const shown = `<img src=x>é\u202e`
		for plan, wants := range map[string][]string{
			"succeed": {"#1 succeeded", "Progress 3 of 10: " + shown, `"url ` + shown, "query " + shown + ` finished "rows ` + shown, "1 retried", "boom " + shown, "record_test.go", "2 succeeded"},
			"fail":    {"Dead letter", "1 retried", "2 dead", "record_test.go", "query "},
			"sleep":   {"cooling-off sleeps until", "1 snoozed"},
			"hang":    {"1 running"},
			"cancel":  {"#5 cancelled"},
		} {
			page := v.open(d.at("job", ids[plan]))
			for _, want := range wants {
				assert.Contains(t, page.text(), want, plan)
			}
			assert.NotContains(t, page.html, "<img")
			assert.NotContains(t, page.html, "\u202e")
		}

		home := v.open("")
		assert.Contains(t, home.text(), "incl. 1 cancelled")
		completed := home.follow("2 completed")
		assert.Contains(t, completed.text(), "cancelled \"cancel\"")
		assert.NotContains(t, completed.html, "<img")
		assert.Equal(t, []string{ids["cancel"]}, completed.follow("Cancelled").ids())
		assert.Equal(t, []string{ids["succeed"]}, completed.follow("Succeeded").ids())
		assert.Equal(t, []string{ids["sleep"]}, completed.follow("Succeeded").follow("Scheduled").ids(), "other states ignore the filter")
	})
}
