package settleui_test

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// inBubble runs a test on a fake clock.
func inBubble(t *testing.T, test func(*testing.T, *database)) {
	onFakeClock(t, func(t *testing.T) { test(t, newDatabase(t)) })
}

// eachViewpoint runs a test for the UI of a worker without shared control, and for a standalone UI that
// reads the worker's reports.
func eachViewpoint(t *testing.T, test func(t *testing.T, d *database, v *visitor), services ...settle.Service) {
	t.Parallel()
	t.Run("local", func(t *testing.T) {
		inBubble(t, func(t *testing.T, d *database) { test(t, d, d.consume(nil, services...)) })
	})
	t.Run("standalone", func(t *testing.T) {
		inBubble(t, func(t *testing.T, d *database) {
			d.consume(newControl(d), services...)
			test(t, d, d.standalone(settleui.Options{Control: newControl(d)}))
		})
	})
}

func TestAttention_FailingTypeShowsItsErrorAndLinksToItsJobs(t *testing.T) {
	eachViewpoint(t, func(t *testing.T, d *database, v *visitor) {
		d.publish(3, settle.Message{Type: "retry"})
		d.publish(1, settle.Message{})
		time.Sleep(4 * time.Minute)

		overview := v.open("")
		assert.Regexp(t, `Needs attention jobs/emails Attempts of messages of type "retry" .* Last error: mailbox full Job \d failing-jobs`, overview.text())
		assert.NotContains(t, overview.text(), "Nothing needs attention")
		assert.Contains(t, overview.text(), "0 s 75%")
		assert.Regexp(t, `aria-label="Activity of jobs/emails in the last 1[05] min"><g><title>[^<]*: 1 completed, 0 snoozed, 3 retried`, overview.html)
		assert.Contains(t, overview.follow("Retrying jobs of jobs/emails").text(), "Type retry Clear Jobs Last error Types Example 3 mailbox full retry")
		assert.Regexp(t, `jobs/emails retrying .* mailbox full 1 of 5`, overview.follow("Job ").text())
	})
}

func TestAttention_StalledQueueLinksToItsReadyJobs(t *testing.T) {
	eachViewpoint(t, func(t *testing.T, d *database, v *visitor) {
		d.publish(10, settle.Message{Type: "hang", Key: "ann"})
		time.Sleep(5 * time.Minute)

		overview := v.open("")
		assert.Regexp(t, `jobs/emails Messages are due, and none has finished .* stalled`, overview.text())
		assert.Regexp(t, `data-label="Oldest">5 min<`, overview.html)
		assert.NotContains(t, overview.text(), "active Pause")
		assert.NotEmpty(t, overview.follow("Ready jobs of jobs/emails").ids())
	})
}

func TestAttention_HandlerPastItsTimeoutLinksToTheRunningJobs(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		rt := &settle.Runtime{Logger: d.log.logger()}
		rt.Handle(d.emails, func(context.Context, *settle.Delivery) settle.Outcome {
			<-t.Context().Done()
			return settle.Ack()
		}, settle.Options{Timeout: time.Second})
		v := &visitor{t: t, page: settleui.New(rt, settleui.Options{})}
		run(t, rt)
		d.publish(1, settle.Message{Type: "export"})
		time.Sleep(2 * time.Minute)
		assert.Equal(t, []string{"1"}, v.open("").follow("Running jobs of jobs/emails").ids())
	})
}

func TestAttention_HealthyQueueIsQuiet(t *testing.T) {
	services.Extended(t)
	eachViewpoint(t, func(t *testing.T, d *database, v *visitor) {
		d.publish(5, settle.Message{})
		d.publish(5, settle.Message{Delay: time.Hour})
		time.Sleep(4 * time.Minute)

		text := v.open("").text()
		assert.Regexp(t, `Nothing needs attention(\. Queue| in what could be checked. Not checked: other processes)`, text)
		assert.Contains(t, text, "0 s 0%")
	})
}

type brokenExporter struct{}

func (brokenExporter) Name() string { return "exporter" }

func (brokenExporter) Serve(ctx context.Context, report func(error)) error {
	report(errors.New("disk <full>"))
	<-ctx.Done()
	return nil
}

func TestAttention_FailingServiceIsNamed(t *testing.T) {
	services.Extended(t)
	eachViewpoint(t, func(t *testing.T, _ *database, v *visitor) {
		time.Sleep(4 * time.Minute)
		overview := v.open("")
		assert.Regexp(t, `Needs attention exporter .* (Services|Workers) of exporter Last error: disk <full>`, overview.text())
		assert.NotContains(t, overview.html, "<full>")
	}, brokenExporter{})
}

func TestAttention_LocalPauseLinksToItsSubscription(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		v := d.consume(nil)
		synctest.Wait()
		v.post(d.at(), "do", "pause")
		synctest.Wait()
		assert.Regexp(t, `paused in this process.</span> <a href="\?#registration-1">`, v.open("").html)
	})
}

func TestAttention_BackgroundWorkNeedsNeitherWorkersNorControl(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctx := t.Context()
		imports := d.Queue(sqlq.Jobs("imports", "rows"))
		batches := batch.New(imports, batch.Options{})
		box := outbox.New(d.DB, outbox.Standard("events"), outbox.Options{})
		scheduler := &schedule.Scheduler{DB: d.DB, Entries: []schedule.Entry{{
			Name: "digest", When: schedule.Every(time.Second), To: d.emails, Message: func(time.Time) settle.Message { return settle.Message{} },
		}}}
		require.NoError(t, errors.Join(imports.CreateTable(ctx), batches.CreateTable(ctx), box.CreateTable(ctx), scheduler.CreateTable(ctx)))
		briefly, cancel := context.WithTimeout(ctx, 2500*time.Millisecond)
		defer cancel()
		require.NoError(t, scheduler.Run(briefly))
		_, err := batches.Create(ctx, batch.Name("customers.csv"))
		require.NoError(t, errors.Join(err, box.Publisher().Publish(ctx, settle.Message{To: "a"})))
		v := d.standalone(settleui.Options{Batches: []*batch.Batches{batches}, Outboxes: []*outbox.Box{box}, Schedulers: []*schedule.Scheduler{scheduler}})
		assert.Contains(t, v.open("").text(), "Nothing needs attention in what could be checked. Not checked: failing jobs")
		time.Sleep(4 * time.Minute)

		overview := v.open("")
		assert.Contains(t, overview.text(), "jobs/emails The oldest due message has waited for 4m")
		assert.Contains(t, overview.text(), "The schedule digest is overdue")
		assert.Contains(t, overview.text(), "no relay runs, or sending fails")
		assert.Contains(t, overview.follow("Outbox of").text(), "Ready 1")
		assert.Regexp(t, `customers.csv .* Close this batch`, overview.follow("Stalled batch").text())
	})
}

func TestAttention_FailedChecksAreNotGoodNews(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		for want, o := range map[string]settleui.Options{
			"An outbox could not be checked":              {Outboxes: []*outbox.Box{outbox.New(d.DB, outbox.Standard("absent"), outbox.Options{})}},
			"The schedules could not be checked":          {Schedulers: []*schedule.Scheduler{{DB: d.DB}}},
			"The batches of absent could not be checked":  {Batches: []*batch.Batches{batch.New(d.Queue(sqlq.Jobs("absent", "a")), batch.Options{})}},
			"Other processes could not be checked":        {Control: control.New(d.DB, control.Options{Table: "absent"})},
			"The backlog of orders could not be checked:": {Sources: sourcesOf(&brokerQueue{err: errors.New("connection refused")})},
		} {
			text := d.standalone(o).open("").text()
			assert.Contains(t, text, want)
			assert.Contains(t, text, "Some checks failed")
			assert.NotContains(t, text, "Nothing needs attention")
		}
	})
}

func TestAttention_NamesQueuesWhoseWorkersDoNotReport(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		d.publish(1, settle.Message{Type: "retry"})
		d.consume(nil)
		time.Sleep(time.Second)
		assert.Contains(t, d.standalone(settleui.Options{Control: newControl(d)}).open("").text(),
			"in what could be checked. Not checked: failing jobs and hung handlers of jobs/emails, which no worker reports.")
	})
}

func TestAttention_RelaysItemReplacesThatOfItsOutbox(t *testing.T) {
	services.Extended(t)
	inBubble(t, func(t *testing.T, d *database) {
		box := outbox.New(d.DB, outbox.Standard("events"), outbox.Options{Logger: d.log.logger()})
		require.NoError(t, box.CreateTable(t.Context()))
		require.NoError(t, box.Publisher().Publish(t.Context(), settle.Message{To: "orders"}))
		broker := &settlemem.Broker{FailPublish: func(string, settle.Message) error { return settle.Permanent(errors.New("no such exchange")) }}
		d.consume(newControl(d), &outbox.Relay{Box: box, Publisher: broker.Queue("orders"), Done: outbox.OnConfirm})
		v := d.standalone(settleui.Options{Control: newControl(d), Outboxes: []*outbox.Box{box}})
		time.Sleep(time.Minute)
		assert.Contains(t, v.open("").text(), "The outbox has 1 dead letter.")

		time.Sleep(4 * time.Minute)
		text := v.open("").text()
		assert.Regexp(t, `relay The outbox has dead letters.* Outbox of .* Last error: .*no such exchange`, text)
		assert.NotContains(t, text, "has 1 dead letter")
	})
}

func TestAttention_FailuresLinkToTheCausesOfAllQueues(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		rt := &settle.Runtime{Logger: d.log.logger(), Control: newControl(d)}
		for _, name := range []string{"emails", "invoices", "orders"} {
			queue := d.emails.WithQueue(name)
			rt.Handle(queue, func(context.Context, *settle.Delivery) settle.Outcome {
				return settle.DeadLetter(errors.New("card declined"))
			}, settle.Options{DeadLetter: name + ".dead"})
		}
		run(t, rt)
		o := settleui.Options{Control: newControl(d)}
		assert.NotContains(t, d.standalone(o).open("").text(), "By cause")
		for _, name := range []string{"emails", "invoices", "orders"} {
			d.publish(30, settle.Message{To: name})
		}
		time.Sleep(30 * time.Second)

		overview := d.standalone(o).open("")
		assert.Equal(t, 1, strings.Count(overview.text(), "By cause"))
		assert.Regexp(t, "90 card declined emails invoices orders", overview.follow("By cause").text())
		o.MaySee = func(_ *http.Request, f settleui.Field) bool { return f != settleui.FieldErrors }
		assert.NotContains(t, d.standalone(o).open("").text(), "By cause")
	})
}
