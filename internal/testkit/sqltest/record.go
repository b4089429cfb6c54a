package sqltest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Record checks the job record. open returns an empty database, and a function that registers a
// HandleTx handler on it with the dead-letter queue main.dead and a MaxAttempts of 2. onFakeClock runs
// a test with an empty database on the fake clock.
func Record(t *testing.T, open func(testing.TB) (*engine.Database, RegisterTx), onFakeClock func(*testing.T, func(*testing.T, *engine.Database))) {
	for name, test := range map[string]func(*testing.T, *engine.Database){
		"grouped settlements":  recordsGroups,
		"cancellation":         recordsCancellation,
		"FIFO":                 recordsFIFO,
		"crash loop":           boundsHistory,
		"lost lease":           fencesRecord,
		"redrive from a group": func(t *testing.T, db *engine.Database) { redrivesRecord(t, db, "main.dead") },
		"redrive from a table": func(t *testing.T, db *engine.Database) { redrivesRecord(t, db, "table:buried") },
		"other workers":        ignoresStaleState,
		"scope":                checksRecordScope,
		"Handle": func(t *testing.T, db *engine.Database) {
			recordsEndings(t, db, func(rt *settle.Runtime, table sqlq.Table, h TxHandler) *settle.Subscription {
				return rt.Handle(engine.NewQueue(db, table), func(ctx context.Context, d *settle.Delivery) settle.Outcome { return h(ctx, nil, d) },
					settle.Options{Workers: 4, MaxAttempts: 2, DeadLetter: "main.dead"})
			})
		},
		"HandleBatch": func(t *testing.T, db *engine.Database) {
			recordsEndings(t, db, func(rt *settle.Runtime, table sqlq.Table, h TxHandler) *settle.Subscription {
				return rt.HandleBatch(engine.NewQueue(db, table), func(ctx context.Context, ds []*settle.Delivery) []settle.Outcome {
					return []settle.Outcome{h(ctx, nil, ds[0])}
				}, settle.Options{BatchSize: 1, MaxAttempts: 2, DeadLetter: "main.dead"})
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, _ := open(t)
			test(t, db)
		})
	}
	t.Run("progress", func(t *testing.T) {
		t.Parallel()
		onFakeClock(t, writesProgress)
	})
	t.Run("HandleTx", func(t *testing.T) {
		t.Parallel()
		db, register := open(t)
		recordsEndings(t, db, register)
	})
}

// outcomes returns the number and outcome of each attempt.
func outcomes(info sqlq.Info) (all []string) {
	for _, a := range info.History {
		all = append(all, strings.TrimSpace(fmt.Sprint(a.Number, " ", a.Outcome)))
	}
	return all
}

func recordsEndings(t *testing.T, db *engine.Database, register RegisterTx) {
	table := sqlq.Jobs("jobs", "main")
	table.Events = map[string][]string{"archived": {"UPDATE jobs SET processed_at = retry_after WHERE id = :id"}}
	q := Create(t, db, table)
	type ending struct {
		final    sqlq.FinalState
		attempts []string
	}
	want := map[string]ending{
		"ack":     {sqlq.FinalSucceeded, []string{"1 succeeded"}},
		"panic":   {sqlq.FinalSucceeded, []string{"1 retried", "2 succeeded"}},
		"snooze":  {sqlq.FinalSucceeded, []string{"1 snoozed", "1 succeeded"}},
		"event":   {sqlq.FinalSucceeded, []string{"1 archived"}},
		"drop":    {sqlq.FinalDropped, []string{"1 dropped"}},
		"fail":    {sqlq.FinalDead, []string{"1 retried", "2 dead"}},
		"expired": {sqlq.FinalExpired, nil},
		"spent":   {sqlq.FinalDead, nil},
	}
	ids := map[string]string{}
	for body := range want {
		ids[body] = enqueueRow(t, q, settle.Message{Body: []byte(body)})
	}
	Exec(t, db, "UPDATE jobs SET expires_at = retry_after WHERE id = "+ids["expired"])
	Exec(t, db, "UPDATE jobs SET attempt = 3 WHERE id = "+ids["spent"])
	began := time.Now()
	const takes = 20 * time.Millisecond
	Serve(t, func(rt *settle.Runtime) {
		register(rt, table, func(_ context.Context, _ engine.Execer, d *settle.Delivery) settle.Outcome {
			w := record.Of(d.Native)
			assert.NoError(t, w.SetResult([]byte(`{"name": "Zoë 🙂"}`)))
			w.SetProgress(record.Progress{Done: int64(d.Attempt), Total: 2, Message: "größe"})
			switch body := string(d.Body); {
			case body == "ack":
				<-time.After(takes)
			case body == "panic" && d.Attempt == 1:
				panic("out of range")
			case body == "snooze" && d.Snoozes == 0:
				return settle.Snooze(time.Millisecond)
			case body == "event":
				return settle.Event("archived", nil)
			case body == "drop":
				return settle.Drop(errors.New("no such user"))
			case body == "fail":
				return settle.Retry(fmt.Errorf("failure %d: \x00\xff\n|\"'\\é", d.Attempt))
			}
			return settle.Ack()
		})
	})
	Eventually(t, db, len(want), "SELECT count(final_state) FROM jobs")
	host, _ := os.Hostname()
	for body, w := range want {
		info := getRow(t, q, ids[body])
		assert.Equal(t, w, ending{info.Final, outcomes(info)}, body)
		for _, a := range info.History {
			assert.Equal(t, fmt.Sprint(host, ":", os.Getpid()), a.Worker)
			assert.WithinRange(t, a.Start, began, time.Now())
			assert.Equal(t, sqlq.Progress{Done: int64(info.History[len(info.History)-1].Number), Total: 2, Message: "größe"}, info.Progress, body)
		}
		if w.final == sqlq.FinalSucceeded {
			assert.JSONEq(t, `{"name": "Zoë 🙂"}`, string(info.Result), body)
			assert.Empty(t, info.Cause, "a success keeps no old error")
		} else {
			assert.Nil(t, info.Result, body)
		}
	}
	assert.GreaterOrEqual(t, getRow(t, q, ids["ack"]).History[0].Duration, takes)
	assert.Equal(t, "failure 1: \x00\ufffd\n|\"'\\é", getRow(t, q, ids["fail"]).History[0].Error)
	panicked := getRow(t, q, ids["panic"]).History[0]
	assert.Contains(t, panicked.Error, "out of range")
	assert.Contains(t, panicked.Stack, "sqltest.recordsEndings")

	counts, err := q.CountJobs(t.Context(), "main.dead")
	require.NoError(t, err)
	assert.Contains(t, counts, sqlq.JobCount{State: sqlq.JobCompleted, N: 6, Succeeded: 4, Dropped: 1, Expired: 1})
	page, err := q.Jobs(t.Context(), sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobCompleted, Final: sqlq.FinalDropped}, Preview: 10})
	require.NoError(t, err)
	require.Len(t, page.Jobs, 1)
	assert.Equal(t, ids["drop"], page.Jobs[0].ID)
	assert.Equal(t, sqlq.FinalDropped, page.Jobs[0].Final)
	assert.Nil(t, page.Jobs[0].History, "a preview omits the history")
}

// recordsGroups settles several rows per statement, with each kind of verdict.
func recordsGroups(t *testing.T, db *engine.Database) {
	q := Create(t, db, sqlq.Jobs("jobs", "main"))
	c := Open(t, q, settle.Registration{Batch: 4, MaxAttempts: 9, DeadLetter: "main.dead"})
	failed := errors.New("failed")
	results := []string{"", "1", `"` + strings.Repeat("x", 3000) + `"`, `"` + strings.Repeat("x", record.MaxResult-2) + `"`}
	for _, last := range []settle.Verdict{Ack, {Action: settle.ActionDrop, Cause: failed}, {Action: settle.ActionDeadLetter, Cause: failed}} {
		Publish(t, q, "0", "1", "2", "3")
		var ds []*settle.Delivery
		for round, v := range []settle.Verdict{{Action: settle.ActionRetry, Cause: failed}, Release, {Action: settle.ActionSnooze, Deferred: true, Delay: 1}, {Action: settle.ActionSnooze}, RetryAfter(1), last} {
			for ds = nil; len(ds) < len(results); {
				ds = append(ds, Receive(t, c, len(results)-len(ds))...)
			}
			for _, d := range ds {
				n := d.Body[0] - '0'
				w := record.Of(d.Native)
				if round == 0 && n > 0 {
					w.SetProgress(record.Progress{Done: int64(n), Message: strings.Repeat("m", 600)})
				}
				if n > 0 && round == 5 {
					require.NoError(t, w.SetResult([]byte(results[n])))
				}
			}
			require.NoError(t, errors.Join(SettleAll(c, v, ds...)...))
		}
		for _, d := range ds {
			n := d.Body[0] - '0'
			info := getRow(t, q, d.ID)
			assert.Equal(t, []string{"1 retried", "2 snoozed", "2 retried", "3 " + string(info.Final)}, outcomes(info), "a claim without a handler is no attempt")
			assert.EqualValues(t, n, info.Progress.Done)
			assert.Len(t, info.Progress.Message, 500*min(int(n), 1))
			if last == Ack {
				assert.True(t, results[n] == string(info.Result), "result %d has %d bytes", n, len(info.Result))
			} else {
				assert.Equal(t, "failed", info.History[3].Error)
			}
		}
	}
	for _, state := range []string{"succeeded", "dropped", "dead"} {
		assert.Equal(t, 4, One[int](t, db, "SELECT count(*) FROM jobs WHERE final_state = '"+state+"'"))
	}
}

func recordsCancellation(t *testing.T, db *engine.Database) {
	q := Create(t, db, sqlq.Jobs("jobs", "main"))
	c := Open(t, q, settle.Registration{})
	crashed := enqueueRow(t, q, settle.Message{})
	Receive(t, c, 1)
	require.NoError(t, c.Close(t.Context()))
	require.NoError(t, q.Cancel(t.Context(), crashed))

	c = Open(t, q, settle.Registration{})
	running := enqueueRow(t, q, settle.Message{})
	d := Receive(t, c, 1)[0]
	waiting := enqueueRow(t, q, settle.Message{})
	result, err := q.ChangeJobs(t.Context(), []string{running, waiting}, sqlq.JobChange{Action: sqlq.JobCancel})
	require.NoError(t, err)
	require.Equal(t, 2, result.Done)
	require.NoError(t, record.Of(d.Native).SetResult([]byte("1")))
	require.ErrorIs(t, Settle(c, d, Ack), settle.ErrCancelled)

	for id, attempts := range map[string][]string{crashed: {"1"}, running: {"1 cancelled"}, waiting: nil} {
		info := getRow(t, q, id)
		assert.Equal(t, sqlq.FinalCancelled, info.Final)
		assert.Equal(t, attempts, outcomes(info))
		assert.Nil(t, info.Result)
	}
	counts, err := q.CountJobs(t.Context(), "")
	require.NoError(t, err)
	assert.Contains(t, counts, sqlq.JobCount{State: sqlq.JobCompleted, N: 3, Cancelled: 3})
}

// recordsFIFO covers the retries that keep their position, and a cancellation through the consumer.
func recordsFIFO(t *testing.T, db *engine.Database) {
	table := sqlq.Jobs("jobs", "main")
	table.Priority = ""
	table.FIFO = true
	q := Create(t, db, table)
	id := enqueueRow(t, q, settle.Message{Key: "k"})
	running := make(chan struct{})
	Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			switch {
			case d.Attempt == 1:
				return settle.RetryAfter(time.Millisecond, errors.New("busy"))
			case d.Snoozes == 0:
				return settle.Snooze(time.Millisecond)
			}
			close(running)
			<-ctx.Done()
			return settle.Retry(ctx.Err())
		}, settle.Options{})
	})
	await(t, running)
	require.NoError(t, q.Cancel(t.Context(), id))
	info := getRow(t, q, id)
	assert.Equal(t, sqlq.FinalCancelled, info.Final)
	require.Equal(t, []string{"1 retried", "2 snoozed", "2 cancelled"}, outcomes(info))
	assert.Equal(t, "busy", info.History[0].Error)
}

// boundsHistory fills a history with the longest lines, and then with claims that are never settled.
func boundsHistory(t *testing.T, db *engine.Database) {
	q := Create(t, db, sqlq.Jobs("jobs", "main"))
	id := enqueueRow(t, q, settle.Message{})
	c := Open(t, q, settle.Registration{})
	long := strings.Repeat("é|", 5000)
	const failures, crashes = 6, 30
	for n := 1; n <= failures+crashes; n++ {
		d := Receive(t, c, 1)[0]
		if n <= failures {
			require.NoError(t, Settle(c, d, settle.Verdict{Action: settle.ActionRetry, Cause: &settle.PanicError{Value: long, Stack: []byte(long)}}))
		} else {
			Exec(t, db, "UPDATE jobs SET locked_until = NULL")
		}
		assert.LessOrEqual(t, One[int](t, db, "SELECT length(history) FROM jobs"), 20<<10)
	}
	assert.Less(t, One[int](t, db, "SELECT length(history) FROM jobs"), record.Head+record.Tail+200, "claims alone keep the limit")
	history := getRow(t, q, id).History
	require.Len(t, history, 2+crashes)
	for i, a := range history {
		assert.Equal(t, i == 1, a.AfterGap)
		assert.Equal(t, i < 2, a.Outcome == "retried" && strings.HasPrefix(long, a.Stack) && a.Stack != "")
		if i == 0 {
			assert.Equal(t, 1, a.Number)
		} else {
			assert.Equal(t, failures+i-1, a.Number)
		}
	}
}

func fencesRecord(t *testing.T, db *engine.Database) {
	q := Create(t, db, sqlq.Jobs("jobs", "main"))
	id := enqueueRow(t, q, settle.Message{})
	first := Open(t, q, settle.Registration{})
	second := Open(t, q, settle.Registration{})
	lost := Receive(t, first, 1)[0]
	Exec(t, db, "UPDATE jobs SET locked_until = NULL")
	held := Receive(t, second, 1)[0]

	// The other row's progress is written after the lost row's.
	Publish(t, q, "other")
	other := Receive(t, first, 1)[0]
	record.Of(lost.Native).SetProgress(record.Progress{Done: 1})
	for done := range int64(2) {
		record.Of(other.Native).SetProgress(record.Progress{Done: done + 1})
		require.Eventually(t, func() bool { return getRow(t, q, other.ID).Progress.Done == done+1 }, Deadline, 50*time.Millisecond)
	}
	require.NoError(t, record.Of(lost.Native).SetResult([]byte("1")))
	require.ErrorIs(t, Settle(first, lost, Ack), settle.ErrLeaseLost)
	assert.Equal(t, []string{"1", "2"}, outcomes(getRow(t, q, id)))

	require.NoError(t, Settle(second, held, Ack))
	info := getRow(t, q, id)
	assert.Equal(t, []string{"1", "2 succeeded"}, outcomes(info))
	assert.Zero(t, info.Progress)
	assert.Nil(t, info.Result)
}

// writesProgress reports progress continuously, across lease renewals.
func writesProgress(t *testing.T, db *engine.Database) {
	table := sqlq.Jobs("jobs", "main")
	table.Form = sqlq.Lease{For: 3 * time.Second}
	q := Create(t, db, table)
	id := enqueueRow(t, q, settle.Message{})
	c := Open(t, q, settle.Registration{})
	d := Receive(t, c, 1)[0]
	var done int64
	began := time.Now()
	seen := map[int64]bool{}
	require.Eventually(t, func() bool {
		done++
		record.Of(d.Native).SetProgress(record.Progress{Done: done})
		if done%10 == 0 { // each lookup also reads the catalog
			seen[getRow(t, q, id).Progress.Done] = true
		}
		return len(seen) > 2
	}, Deadline, 10*time.Millisecond)
	assert.GreaterOrEqual(t, time.Since(began), 2*time.Second, "two writes take two intervals")
	running, err := q.Jobs(t.Context(), sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobRunning}, Preview: 10})
	require.NoError(t, err)
	require.Len(t, running.Jobs, 1)
	assert.Len(t, running.Jobs[0].History, 1, "a preview has the history of a running job")
	record.Of(d.Native).SetProgress(record.Progress{Done: -1})
	require.NoError(t, Settle(c, d, Ack))
	assert.EqualValues(t, -1, getRow(t, q, id).Progress.Done)
}

func redrivesRecord(t *testing.T, db *engine.Database, dead string) {
	q := Create(t, db, sqlq.Jobs("jobs", "main"))
	Create(t, db, sqlq.Jobs("buried", "main"))
	c := Open(t, q, settle.Registration{Batch: 2, MaxAttempts: 3, DeadLetter: dead})
	Publish(t, q, "a", "b")
	ds := Receive(t, c, 2)
	require.Len(t, ds, 2)
	record.Of(ds[0].Native).SetProgress(record.Progress{Done: 7})
	require.NoError(t, errors.Join(SettleAll(c, settle.Verdict{Action: settle.ActionDeadLetter, Cause: errors.New("broken")}, ds...)...))
	job, err := q.Job(t.Context(), ds[0].ID, dead)
	require.NoError(t, err)
	assert.Equal(t, sqlq.FinalDead, job.Final)
	assert.Equal(t, []string{"1 dead"}, outcomes(job.Info))

	_, err = deadletter.Redrive(t.Context(), q.DeadLetters(dead), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Equal(t, 2, One[int](t, db, "SELECT count(*) FROM jobs WHERE final_state IS NULL"))
	Drain(t, c, 2)
	info := getRow(t, q, ds[0].ID)
	assert.Equal(t, sqlq.FinalSucceeded, info.Final)
	require.Equal(t, []string{"1 dead", "1 succeeded"}, outcomes(info))
	assert.Equal(t, "broken", info.History[0].Error)
	assert.EqualValues(t, 7, info.Progress.Done)
}

// ignoresStaleState redrives and completes a dead letter in a process that keeps no record.
func ignoresStaleState(t *testing.T, db *engine.Database) {
	q := Create(t, db, sqlq.Jobs("jobs", "main"))
	id := enqueueRow(t, q, settle.Message{})
	c := Open(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: "main.dead"})
	require.NoError(t, Settle(c, Receive(t, c, 1)[0], DeadLetter))
	assert.Equal(t, sqlq.FinalDead, getRow(t, q, id).Final)

	table := sqlq.Standard("jobs", "main")
	table.ProcessedAt = "processed_at"
	other := engine.NewQueue(db, table)
	_, err := deadletter.Redrive(t.Context(), other.DeadLetters("main.dead"), deadletter.Filter{}, deadletter.Options{})
	require.NoError(t, err)
	assert.Empty(t, getRow(t, q, id).Final)
	Drain(t, Open(t, other, settle.Registration{}), 1)
	assert.Empty(t, getRow(t, q, id).Final)
	_, err = other.Jobs(t.Context(), sqlq.JobQuery{JobFilter: sqlq.JobFilter{State: sqlq.JobCompleted, Final: sqlq.FinalDropped}})
	assert.ErrorIs(t, err, errors.ErrUnsupported)
}

func checksRecordScope(t *testing.T, db *engine.Database) {
	without := sqlq.Standard("jobs", "main")
	without.Priority = "priority"
	without.ProcessedAt = "processed_at"
	Create(t, db, without)
	for reason, change := range map[string]func(*sqlq.Table){
		"requires the Lease form": func(t *sqlq.Table) { t.Form = sqlq.AdvisoryLock{Key: "{id}"} },
		"custom Statements":       func(t *sqlq.Table) { t.Statements.Renew = "UPDATE jobs SET id = :id" },
		"ProcessedAt":             func(t *sqlq.Table) { t.ProcessedAt = "" },
		"History":                 func(t *sqlq.Table) { t.History = "" },
	} {
		table := sqlq.Jobs("jobs", "main")
		change(&table)
		assert.ErrorContains(t, OpenError(t, engine.NewQueue(db, table), settle.Registration{}), reason)
	}

	q := Create(t, db, sqlq.Jobs("jobs", "main")) // the table lacks the columns
	warnings := OpenWarnings(t, q, settle.Options{})
	require.Len(t, warnings, 3)
	assert.Contains(t, warnings[0], "jobs have no record: migration 13 adds it")
	Publish(t, q, "a")
	c := Open(t, q, settle.Registration{})
	d := Receive(t, c, 1)[0]
	assert.Nil(t, record.Of(d.Native))
	assert.NoError(t, Settle(c, d, Ack))
}
