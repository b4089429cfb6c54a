package integration_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

var declined = settle.Verdict{Action: settle.ActionRetry, Cause: errDeclined}

func declinedFor(delay time.Duration) settle.Verdict {
	return settle.Verdict{Action: settle.ActionRetry, Cause: errDeclined, Delay: delay}
}

// plainOrFIFO returns a job table, which is a FIFO table if its name is "fifo".
func plainOrFIFO(name, group string) sqlq.Table {
	table := sqlq.Jobs(name, group)
	if name == "fifo" {
		table.FIFO = true
		table.Priority = ""
	}
	return table
}

// thirdAttempts publishes n jobs with different keys, fails each twice, and receives them again.
func thirdAttempts(t *testing.T, q *engine.Queue, c settle.Consumer, n int) []*settle.Delivery {
	t.Helper()
	for i := range n {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Key: fmt.Sprint("k", i), Body: fmt.Append(nil, i)}))
	}
	for range 2 {
		settleAll(t, c, declined, receiveAll(t, c, n)...)
	}
	return receiveAll(t, c, n)
}

func infoOf(t *testing.T, q *engine.Queue, id string) sqlq.Info {
	t.Helper()
	info, err := q.Get(t.Context(), id)
	require.NoError(t, err)
	return info
}

// Jobs with and without progress share each settlement.
func TestProgress_ResetsTheAttemptOfARequeuedJob(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for _, name := range []string{"plain", "fifo"} {
			q := sqltest.Create(t, db, plainOrFIFO(name, "main"))
			c := sqltest.Open(t, q, settle.Registration{Batch: 4, MaxAttempts: 25, MaxCrashes: 3, DeadLetter: "dead"})
			for _, n := range []int{1, 4} {
				for _, v := range []settle.Verdict{declined, declinedFor(time.Millisecond), snooze(0), snooze(time.Millisecond), sqltest.Release} {
					want := make(map[string]int)
					ds := thirdAttempts(t, q, c, n)
					for i, d := range ds {
						want[d.ID] = 3
						if i < 2 {
							record.NoteProgress(d.Native)
							want[d.ID] = 1
						}
						if v.Action == settle.ActionRetry {
							want[d.ID]++
						}
					}
					settleAll(t, c, v, ds...)
					ds = receiveAll(t, c, n)
					for _, d := range ds {
						assert.Equal(t, want[d.ID], d.Attempt, "%s, %d jobs, %v", name, n, v)
						assert.Zero(t, d.Crashes, "%s, %d jobs, %v", name, n, v)
						assert.False(t, record.Progressed(d.Native))
					}
					settleAll(t, c, settle.Verdict{Action: settle.ActionAck}, ds...)
				}
			}
		}
	})
}

func TestProgress_KeepsTheHistoryAndTheStateOfAWaitingJob(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		for _, name := range []string{"plain", "fifo"} {
			for outcome, v := range map[string]settle.Verdict{"retried": declinedFor(time.Hour), "snoozed": snooze(time.Hour)} {
				q := sqltest.Create(t, db, plainOrFIFO(name, outcome))
				c := sqltest.Open(t, q, settle.Registration{})
				d := thirdAttempts(t, q, c, 1)[0]
				record.NoteProgress(d.Native)
				settleAll(t, c, v, d)

				want := []any{sqlq.StateDelayed, 1, 0, "declined"}
				if outcome == "snoozed" {
					want = []any{sqlq.StateDelayed, 0, 1, ""}
				}
				info := infoOf(t, q, d.ID)
				assert.Equal(t, want, []any{info.State, info.Attempts, info.Snoozes, info.Cause}, name)
				var lines []string
				for _, a := range info.History {
					lines = append(lines, fmt.Sprint(a.Number, " ", a.Outcome))
				}
				assert.Equal(t, []string{"1 retried", "2 retried", "3 " + outcome}, lines, name)
			}
		}
	})
}

// The first retry marks the row as waiting for attempt 2. After the reset, a claim gives the column that value again.
func TestProgress_LeavesNoMarkOnARunningFIFOJob(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, plainOrFIFO("fifo", "main"))
		c := sqltest.Open(t, q, settle.Registration{})
		publishKeyed(t, q, "k", "", "a")
		settleAll(t, c, declinedFor(time.Millisecond), receiveAll(t, c, 1)...)
		d := receiveAll(t, c, 1)[0]
		record.NoteProgress(d.Native)
		settleAll(t, c, sqltest.Release, d)
		assert.Equal(t, 1, receiveAll(t, c, 1)[0].Attempt)
		assert.Equal(t, sqlq.StateInFlight, infoOf(t, q, d.ID).State)
	})
}

func TestProgress_KeepsTheAttemptsOfADeadLetter(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		sqltest.Create(t, db, sqlq.Jobs("dead_jobs", "main"))
		for table, deadLetter := range map[string]string{"jobs": "dead", "dead_jobs": "table:dead_jobs"} {
			q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
			c := sqltest.Open(t, q, settle.Registration{DeadLetter: deadLetter})
			d := thirdAttempts(t, q, c, 1)[0]
			record.NoteProgress(d.Native)
			settleAll(t, c, settle.Verdict{Action: settle.ActionDeadLetter, Cause: errDeclined}, d)
			assert.Equal(t, 4, sqltest.One[int](t, db, "SELECT attempt FROM "+table), deadLetter)
		}
	})
}

// A member without attempts counts as pending, in whichever queue it is.
func TestProgress_KeepsTheAttemptsOfADeadBatchMember(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		sqltest.Publish(t, q, "a")
		sqltest.Exec(t, db, "UPDATE jobs SET batch_id = 'b'")
		c := sqltest.Open(t, q, settle.Registration{DeadLetter: "dead"})
		settleAll(t, c, settle.Verdict{Action: settle.ActionDeadLetter, Cause: errDeclined}, receiveAll(t, c, 1)...)

		c = sqltest.Open(t, engine.NewQueue(db, sqlq.Jobs("jobs", "dead")), settle.Registration{})
		d := receiveAll(t, c, 1)[0]
		record.NoteProgress(d.Native)
		settleAll(t, c, snooze(time.Hour), d)
		assert.Equal(t, 2, sqltest.One[int](t, db, "SELECT attempt FROM jobs"))
	})
}

func TestProgress_ResetsNothingAfterALostLease(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		c := sqltest.Open(t, q, settle.Registration{})
		d := thirdAttempts(t, q, c, 1)[0]
		record.NoteProgress(d.Native)
		sqltest.Exec(t, db, "UPDATE jobs SET attempt = 5") // as the claim of another worker does
		require.ErrorIs(t, errors.Join(sqltest.SettleAll(c, declined, d)...), settle.ErrLeaseLost)
		assert.Equal(t, 5, sqltest.One[int](t, db, "SELECT attempt FROM jobs"))
	})
}
