package move

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

func newProgram[Q app.Queue](a *app.App[Q], db app.DB[Q], column string, emails queue) *program {
	p := &program{Base: a.Base, column: column, emails: emails}
	p.schedule = func(e Email) {
		a.Schedule("welcome", schedule.Every(time.Second), emails, Welcome.Periodic(func(time.Time) Email { return e }))
	}
	p.inTx = func(ctx context.Context, m settle.Message) error {
		return db.Database().Commit(ctx, func(tx engine.Execer) error { return emails.PublishIn(ctx, tx, m) })
	}
	return p
}

// claims returns one column of the manual's table by feature.
func claims(t *testing.T, column string) map[string]string {
	_, table, _ := strings.Cut(read(t, page), "\n| feature ")
	table, _, _ = strings.Cut("| feature "+table, "\n\n")
	lines := strings.Split(table, "\n")
	at := slices.Index(strings.Split(lines[0], " | "), column)
	require.Positive(t, at)
	all := make(map[string]string)
	for _, line := range lines[2:] {
		cells := strings.Split(strings.TrimPrefix(line, "| "), " | ")
		all[cells[0]] = cells[at]
	}
	return all
}

// The rows that are about an enqueue, with a part of the remedy that their error must name.
var enqueueRows = []struct {
	feature, to, remedy string
	option              job.Option
	runs                bool
}{
	{"`Delay` or `At`, up to 4 hours", "soon", "outbox", job.Delay(2 * time.Second), true},
	{"`Delay` or `At`, up to 4 hours", "in 4 hours", "outbox", job.At(time.Now().Add(4 * time.Hour)), false},
	{"`Delay` or `At`, a day", "tomorrow", "outbox", job.Delay(24 * time.Hour), false},
	{"`Priority`", "urgent", "separate queue", job.Priority(1), true},
	{"`Unique`", "unique", "outbox", job.Unique("u"), true},
	{"`Unique`", "duplicate", "outbox", job.Unique("u"), false},
	{"`Debounce`, `UniqueWhileWaiting`", "replaced", "queue table", job.Debounce("d", time.Millisecond), false},
	{"`Debounce`, `UniqueWhileWaiting`", "debounced", "queue table", job.Debounce("d", time.Millisecond), true},
	{"`Debounce`, `UniqueWhileWaiting`", "waiting", "queue table", job.UniqueWhileWaiting("w"), true},
	{"`To`", "elsewhere", "Jobs for that queue", job.To("other"), false},
}

func TestDifferences_MatchTheManualOnEveryBackend(t *testing.T) {
	t.Parallel()
	onEveryBackend(t, 1, func(t *testing.T, p *program) {
		ctx := t.Context()
		want := claims(t, p.column)
		checked := make(map[string]bool)
		observe := func(feature, result string) {
			assert.Equal(t, want[feature], result, feature)
			checked[feature] = true
		}
		var runs, absent []string
		enqueued := func(feature, to, remedy string, shouldRun bool, err error) {
			if err == nil {
				observe(feature, "works")
			} else {
				observe(feature, "error")
				assert.True(t, settle.IsPermanent(err), err)
				assert.ErrorContains(t, err, remedy)
			}
			if err == nil && shouldRun {
				runs = append(runs, to)
			} else {
				absent = append(absent, to)
			}
		}

		seen := handleByRecipient(p)
		_, err := Welcome.Enqueue(ctx, p.emails, Email{To: "expired"}, job.Expires(time.Millisecond))
		require.NoError(t, err)
		expiry := time.Now().Add(10 * time.Millisecond)
		_, err = Welcome.EnqueueMany(ctx, p.emails, []Email{{To: "plain"}, {To: "dropped"}, {To: "result"}})
		require.NoError(t, err)
		for _, row := range enqueueRows {
			_, err := Welcome.Enqueue(ctx, p.emails, Email{To: row.to}, row.option)
			enqueued(row.feature, row.to, row.remedy, row.runs, err)
		}
		m, err := Welcome.Message(Email{To: "committed"})
		require.NoError(t, err)
		enqueued("enqueue in a transaction", "committed", "outbox", true, p.inTx(ctx, m))
		p.schedule(Email{To: "scheduled"})
		await(t, "the expiry", func() bool { return time.Now().After(expiry) })
		run(t, p.Base)

		for _, to := range append(runs, "plain", "dropped", "result", "scheduled") {
			seen.await(t, to)
		}
		observe("`Schedule`", "works")
		if slices.Contains(runs, "urgent") {
			assert.Less(t, seen.index("urgent"), seen.index("plain"))
		}
		for _, result := range []string{"works", "`ErrNoRecord`"} {
			if seen.has("result: " + result) {
				observe("`job.SetResult`", result)
			}
		}

		_, err = Welcome.Enqueue(ctx, p.emails, Email{To: "failed"}) // it follows all other jobs
		require.NoError(t, err)
		dead := p.deadLetters(t)
		letters := awaitDead(t, dead, "failed")
		for _, to := range append(absent, "expired") {
			assert.False(t, seen.has(to), to)
		}
		for feature, to := range map[string]string{"a job that returns `Drop`": "dropped", "a job that `Expires`": "expired"} {
			if want[feature] == "is dead-lettered" {
				awaitDead(t, dead, to)
				observe(feature, "is dead-lettered")
			} else if find(letters, to) == nil {
				observe(feature, "is discarded")
			}
		}
		assert.Len(t, checked, len(want), "rows without a check; these have one: %v", checked)

		if p.column == "RabbitMQ" {
			redrivesExpiredJobs(t, dead, seen)
		}
	})
}

// handleByRecipient installs a handler that acts as the recipient says.
func handleByRecipient(p *program) *journal {
	seen := new(journal)
	Welcome.Handle(p.Router, func(ctx context.Context, e Email, _ *settle.Delivery) settle.Outcome {
		defer seen.add(e.To)
		switch e.To {
		case "result":
			if err := job.SetResult(ctx, 1); err == nil {
				seen.add("result: works")
			} else if errors.Is(err, job.ErrNoRecord) {
				seen.add("result: `ErrNoRecord`")
			}
		case "dropped":
			if seen.has("fixed") {
				seen.add("run after its drop")
			}
			return settle.Drop(errors.New("unsubscribed"))
		case "failed":
			if !seen.has("fixed") {
				return settle.DeadLetter(errors.New("mail server gone"))
			}
			seen.add("redriven")
		}
		return settle.Ack()
	})
	return seen
}

// redrivesExpiredJobs checks that a full redrive runs a dropped job, and that an expired one runs only if
// it is selected by its cause.
func redrivesExpiredJobs(t *testing.T, dead deadletter.Queue, seen *journal) {
	seen.add("fixed")
	redriveUntil(t, dead, deadletter.Filter{Cause: "mail server gone"}, seen, "redriven")
	redriveUntil(t, dead, deadletter.Filter{}, seen, "run after its drop")
	assert.False(t, seen.has("expired"))
	redriveUntil(t, dead, deadletter.Filter{Cause: "expired"}, seen, "expired")
}

// One app drains its table, and uses the remedies of the manual's table.
func TestRemedies_WorkOnEveryBroker(t *testing.T) {
	t.Parallel()
	for broker, connect := range brokers {
		t.Run(broker, func(t *testing.T) {
			t.Parallel()
			ctx := t.Context()
			names := []string{newName(t, broker), newName(t, broker)}
			jobs := connect(t)
			db := openSQLite(t)
			a := newApp(t, db)
			table := a.Queue("emails", 8)
			emails := jobs(names[0])
			urgent := jobs(names[1])
			box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
			a.Runtime.Add(&outbox.Relay{Box: box, Publisher: emails, Done: outbox.OnConfirm})
			a.Consume(emails, 1, a.Router.Handler())
			a.Consume(urgent, 1, a.Router.Handler())
			require.NoError(t, errors.Join(a.Migrate(ctx, box.Migrations()), a.Prepare(ctx, emails), a.Prepare(ctx, urgent)))

			var seen journal
			overtaken := make(chan struct{})
			Welcome.Work(a.Router, func(ctx context.Context, e Email, _ *settle.Delivery) error {
				seen.add(e.To)
				if e.To == "slow" {
					select {
					case <-overtaken:
					case <-ctx.Done():
					}
				}
				return nil
			})
			enqueue := func(to settle.Publisher, recipient string, options ...job.Option) {
				_, err := Welcome.Enqueue(ctx, to, Email{To: recipient}, options...)
				require.NoError(t, err)
			}
			enqueue(table, "left in the table", job.Debounce("d", time.Millisecond))
			enqueue(box.Publisher(), "tomorrow", job.Delay(24*time.Hour))
			enqueue(box.Publisher(), "unique", job.Unique("u"))
			enqueue(box.Publisher(), "duplicate", job.Unique("u"))
			enqueue(box.Publisher(), "soon", job.Delay(time.Second))
			require.NoError(t, db.Database().Commit(ctx, func(tx engine.Execer) error {
				_, err := Welcome.Enqueue(ctx, box.In(tx), Email{To: "committed"})
				return err
			}))
			run(t, a.Base)
			for _, to := range []string{"left in the table", "unique", "soon", "committed"} {
				seen.await(t, to)
			}

			enqueue(emails, "slow")
			seen.await(t, "slow")
			enqueue(urgent, "urgent")
			seen.await(t, "urgent")
			close(overtaken)
			assert.False(t, seen.has("duplicate"))
			assert.False(t, seen.has("tomorrow"))
		})
	}
}
