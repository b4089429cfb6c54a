package settleui_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

func TestOutbox_ShowsItsBacklog(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		box := outbox.New(d.DB, outbox.Standard("events"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		require.NoError(t, box.Publisher().Publish(t.Context(), settle.Message{To: "a"}, settle.Message{To: "a"}, settle.Message{To: "a", Delay: time.Hour}))
		page := d.standalone(settleui.Options{Outboxes: []*outbox.Box{box}}).open("").follow("Outbox")
		assert.Contains(t, page.text(), "events sqlite Ready 2 Running 0 Scheduled 1 Oldest")
		assert.Contains(t, page.follow("0 dead letters").text(), "No dead letters.")
	})
}

func TestSchedules_ShowLastAndNextRun(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		scheduler := &schedule.Scheduler{DB: d.DB, Logger: d.log.logger(), Entries: []schedule.Entry{{
			Name: "digest", When: schedule.Every(time.Second), To: d.emails, Message: func(time.Time) settle.Message { return settle.Message{} },
		}}}
		v := d.standalone(settleui.Options{Schedulers: []*schedule.Scheduler{scheduler}})
		assert.Contains(t, v.open("").follow("Schedules").text(), "table does not exist")
		require.NoError(t, scheduler.CreateTable(t.Context()))
		assert.Regexp(t, `digest every 1s – .* UTC`, v.open("?view=schedules").text())

		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error)
		go func() { done <- scheduler.Run(ctx) }()
		v.await("", "jobs/emails") // the first job was enqueued
		cancel()
		require.NoError(t, <-done)
		assert.Regexp(t, `digest every 1s [^–]* UTC [^–]* UTC`, v.open("?view=schedules").text())
	})
}

type failingService struct{}

func (failingService) Name() string { return "exporter" }

func (failingService) Serve(ctx context.Context, report func(error)) error {
	report(nil)
	report(errors.New("disk full"))
	<-ctx.Done()
	return nil
}

func TestServices_ShowTheirStateAndError(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		v := newDatabase(t).consume(nil, failingService{})
		v.await(v.open("").follow("Services").address, "disk full")
		assert.Contains(t, v.open("?view=services").text(), "exporter lost for")
	})
}
