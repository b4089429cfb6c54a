package app_test

import (
	"context"
	"fmt"
	"io"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/ops/jobtree"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// storeSteps runs n steps whose results have the given size, and counts the calls of their functions.
func storeSteps(ctx context.Context, prefix string, n, size int, calls *atomic.Int64) error {
	for i := range n {
		want := fmt.Sprintf("%0*d", size, i)
		got, err := job.Step(ctx, fmt.Sprint(prefix, i), func(context.Context) (string, error) {
			calls.Add(1)
			return want, nil
		})
		if err != nil {
			return err
		}
		if got != want {
			return settle.Permanent(fmt.Errorf("step %d has another result", i))
		}
	}
	return nil
}

// withRows returns a flow that stores three steps in rows, and then continues with next, if that is not nil.
func withRows(next flowFunc) flowFunc {
	return func(ctx context.Context, d *settle.Delivery) (string, error) {
		if err := storeSteps(ctx, "large ", 3, 5000, new(atomic.Int64)); err != nil || next == nil {
			return "done", err
		}
		return next(ctx, d)
	}
}

func countRows(id string) string {
	return "SELECT count(*) FROM jobs_steps WHERE job_id = '" + id + "'"
}

func (f *flows) rows(id string) int64 { return sqltest.One[int64](f.t, f.db, countRows(id)) }

func TestLongWorkflow_ReplaysLargeSteps(t *testing.T) {
	eachFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{}, func(t *testing.T, f *flows) {
		var calls atomic.Int64
		cyrillic := strings.Repeat("я", 200_000)
		id := f.enqueue("agent", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if err := storeSteps(ctx, "turn ", 100, 20_000, &calls); err != nil {
				return "", err
			}
			text, err := job.Step(ctx, "translate", func(context.Context) (string, error) {
				calls.Add(1)
				return cyrillic, nil
			})
			if err != nil || text != cyrillic {
				return "another text", err
			}
			return awaitsApproval(time.Hour)(ctx, d)
		})
		short := f.enqueue("short", func(ctx context.Context, _ *settle.Delivery) (string, error) {
			return "done", storeSteps(ctx, "step ", 5, 100, new(atomic.Int64))
		})
		f.start()
		info := f.until(id, isWaiting)
		assert.Less(t, len(info.Steps), 1000)
		require.NoError(t, approval.Send(t.Context(), f.main, id, "yes"))
		assert.Equal(t, "yes", f.result(id))
		assert.EqualValues(t, 101, calls.Load())
		assert.EqualValues(t, 101, f.rows(id))
		assert.Equal(t, "done", f.result(short))
		assert.Zero(t, f.rows(short))

		steps := jobtree.Reader{Jobs: f.main}.Steps(t.Context(), &sqlq.Job{Info: f.get(id)})
		require.NoError(t, steps.Err)
		require.Len(t, steps.Entries, 102)
		assert.Equal(t, []string{"turn 0", "translate", "approval"}, []string{steps.Entries[0].Name, steps.Entries[100].Name, steps.Entries[101].Name})
		log, err := steplog.Parse(info.Steps)
		require.NoError(t, err)
		latest, omitted, err := f.main.StepRows().Latest(t.Context(), id, log.Rows.ID, 2)
		require.NoError(t, err)
		require.Len(t, latest, 2)
		assert.ElementsMatch(t, []string{"turn 99", "translate"}, []string{latest[0].Name, latest[1].Name})
		assert.Equal(t, 99, omitted)
	})
}

// lostReplies commits each transaction, but loses the reply to every second one that has inserted steps.
type lostReplies struct {
	engine.DB
	commits *atomic.Int64
}

func (d lostReplies) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := d.DB.Conn(ctx)
	return lostReplyConn{conn, d.commits}, err
}

type lostReplyConn struct {
	engine.Conn
	commits *atomic.Int64
}

func (c lostReplyConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	return &lostReplyTx{Tx: tx, commits: c.commits}, err
}

type lostReplyTx struct {
	engine.Tx
	commits *atomic.Int64
	hasRows bool
}

func (tx *lostReplyTx) Batch(ctx context.Context, steps []engine.Step) error {
	tx.hasRows = tx.hasRows || insertedSteps(steps) > 0
	return tx.Tx.Batch(ctx, steps)
}

func (tx *lostReplyTx) Commit(ctx context.Context, last, after []engine.Step) error {
	err := tx.Tx.Commit(ctx, last, after)
	if err == nil && (tx.hasRows || insertedSteps(last) > 0) && tx.commits.Add(1)%2 == 1 {
		return io.ErrUnexpectedEOF
	}
	return err
}

func TestLongWorkflow_ReplacesRowsDespiteLostReplies(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		var commits, calls atomic.Int64
		f.db.Durable = lostReplies{f.db.Durable, &commits}
		id := f.enqueue("loop", func(ctx context.Context, d *settle.Delivery) (string, error) {
			_, err := job.Loop(ctx, "grow", "", func(_ context.Context, cursor string) (string, bool, error) {
				calls.Add(1)
				return cursor + strings.Repeat("x", 5000), len(cursor) < 15_000, nil
			})
			if err != nil {
				return "", err
			}
			return awaitsApproval(time.Hour)(ctx, d)
		})
		f.start()
		f.until(id, isWaiting)
		require.NoError(t, approval.Send(t.Context(), f.main, id, "yes"))
		assert.Equal(t, "yes", f.result(id))
		assert.EqualValues(t, 4, commits.Load())
		assert.EqualValues(t, 4, calls.Load())
		assert.EqualValues(t, 1, f.rows(id))
	})
}

func TestLongWorkflow_KeepsAStepThatEndsAfterItsCancellation(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("cancelled", withRows(func(ctx context.Context, d *settle.Delivery) (string, error) {
			return job.Step(ctx, "last", func(context.Context) (string, error) {
				return strings.Repeat("x", 5000), f.main.Cancel(t.Context(), d.ID)
			})
		}))
		f.start()
		sqltest.Eventually(t, f.db, int64(4), countRows(id))
		info := f.get(id)
		log, err := steplog.Parse(info.Steps)
		require.NoError(t, err)
		assert.Equal(t, sqlq.FinalCancelled, info.Final)
		assert.Equal(t, 4, log.Rows.Count)
	})
}

func TestLongWorkflow_MovesRowsInTheTransactionOfItsChildren(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		result := strings.Repeat("x", 5000)
		f.define("child", func(context.Context, *settle.Delivery) (string, error) { return result, nil })
		id := f.enqueue("parent", func(ctx context.Context, d *settle.Delivery) (all string, err error) {
			for i := 0; i < 3 && err == nil; i++ {
				var one string
				one, err = flow.Call(ctx, fmt.Sprint("call ", i), "child")
				all += one
			}
			return all, err
		})
		f.start()
		assert.Len(t, f.result(id), 3*len(result))
		assert.Equal(t, 3, f.runsOf("child"))
		assert.Positive(t, f.rows(id))
	})
}

func TestSignal_FindsItsWaitInTheRows(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		early, late := approval.For("early"), approval.For("late")
		id := f.enqueue("long", func(ctx context.Context, d *settle.Delivery) (string, error) {
			first, _, err := early.Await(ctx, time.Hour)
			if err == nil {
				_, _, err = late.Await(ctx, 0)
			}
			if err == nil {
				_, err = withRows(awaitsApproval(time.Hour))(ctx, d)
			}
			return first, err
		})
		require.NoError(t, early.Send(t.Context(), f.main, id, "first"))
		f.start()
		f.until(id, func(info sqlq.Info) bool { return isWaiting(info) && f.entry(id, "approval").IsOpenAwait() })
		require.EqualValues(t, 5, f.rows(id))

		signals := "SELECT count(*) FROM jobs WHERE queue LIKE 'settle.signal.%'"
		require.NoError(t, early.Send(t.Context(), f.main, id, "first"))
		require.ErrorIs(t, early.Send(t.Context(), f.main, id, "second"), job.ErrSignalConflict)
		require.ErrorIs(t, late.Send(t.Context(), f.main, id, "late"), job.ErrSignalTooLate)
		require.NoError(t, f.db.Commit(t.Context(), func(tx engine.Execer) error {
			assert.ErrorIs(t, late.Send(t.Context(), f.main.PublisherIn(tx), id, "late"), job.ErrSignalTooLate)
			return nil
		}))
		assert.Zero(t, sqltest.One[int64](t, f.db, signals))
		repeated := &jobtree.Signal{Name: "approval", Round: "early", Value: `"first"`}
		_, err := jobtree.Reader{Jobs: f.main}.Prepare(t.Context(), &sqlq.Job{Info: f.get(id)}, repeated)
		require.ErrorIs(t, err, jobtree.ErrRepeated)

		before := f.get(id).Steps
		deliver := func(round string) error {
			_, err := engine.DeliverSignal(t.Context(), f.main, workflow.Signal{Name: "approval", Round: round, Job: id, Value: []byte(`"other"`)})
			return err
		}
		require.ErrorIs(t, deliver("early"), job.ErrSignalConflict)
		require.ErrorIs(t, deliver("late"), job.ErrSignalTooLate)
		assert.Equal(t, before, f.get(id).Steps)
		require.NoError(t, approval.Send(t.Context(), f.main, id, "yes"))
		assert.Equal(t, "first", f.result(id))
	})
}

func TestSignal_WaitsForAReleaseThatReadsItsJob(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		id := f.enqueue("newer", nil, job.Delay(time.Hour))
		sqltest.Exec(t, f.db, `UPDATE jobs SET steps = '{"format":99,"steps":7}'`)
		require.NoError(t, approval.Send(t.Context(), f.main, id, "yes"))
		f.start()
		sqltest.Eventually(t, f.db, int64(1), "SELECT count(*) FROM jobs WHERE queue = 'settle.signal.approval' AND snoozes > 1")
	})
}

func TestDeleteJobs_DeletesTheRowsOfSteps(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		f.define("child", withRows(nil))
		parent := f.enqueue("parent", withRows(calls([]string{"child"})))
		reset := f.enqueue("reset", withRows(nil))
		dead := f.enqueue("dead", withRows(func(context.Context, *settle.Delivery) (string, error) { return "", settle.Permanent(io.EOF) }))
		kept := f.enqueue("kept", withRows(nil))
		f.start()
		for _, id := range []string{parent, reset, kept} {
			f.result(id)
		}
		f.until(dead, endedAs(sqlq.FinalDead))
		sqltest.Exec(t, f.db, "UPDATE jobs SET steps = NULL WHERE id = "+reset)
		require.EqualValues(t, 5, sqltest.One[int64](t, f.db, "SELECT count(DISTINCT job_id) FROM jobs_steps"))

		for _, id := range []string{parent, reset} {
			_, err := f.deleteJobs(t.Context(), sqlq.JobFilter{RowID: id})
			require.NoError(t, err)
		}
		_, err := deadletter.Delete(t.Context(), f.main.DeadLetters("main.dead"), deadletter.Filter{IDs: []string{dead}}, deadletter.Options{})
		require.NoError(t, err)
		assert.EqualValues(t, 3, f.rows(kept))
		assert.EqualValues(t, 3, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs_steps"))
	})
}

func TestSweep_DeletesOnlyTheRowsThatNoJobUses(t *testing.T) {
	eachFlowsIn(t, sqltest.ExtendedOnMariaDB, app.Config{KeepCompleted: time.Second}, func(t *testing.T, f *flows) {
		ids := map[string]string{}
		for _, name := range []string{"waiting", "deleted", "reset", "unreadable"} {
			ids[name] = f.enqueue(name, withRows(awaitsApproval(time.Hour)))
		}
		purged := f.enqueue("purged", withRows(awaitsApproval(time.Hour)))
		f.start()
		sqltest.Eventually(t, f.db, int64(5), "SELECT count(*) FROM jobs WHERE snoozes > 0")
		require.EqualValues(t, 3, f.rows(purged))
		require.NoError(t, approval.Send(t.Context(), f.main, purged, "yes"))
		sqltest.Exec(t, f.db, "UPDATE jobs SET steps = 'damaged' WHERE id = "+ids["unreadable"])
		sqltest.Exec(t, f.db, "UPDATE jobs SET steps = NULL WHERE id = "+ids["reset"])
		sqltest.Exec(t, f.db, "DELETE FROM jobs WHERE id = "+ids["deleted"])
		for _, other := range []string{"0", "M", "z"} {
			sqltest.Exec(t, f.db, fmt.Sprintf("INSERT INTO jobs_steps VALUES ('%s', '%s', 'key', 1, '{}')", ids["waiting"], other))
		}

		sqltest.Eventually(t, f.db, int64(6), "SELECT count(*) FROM jobs_steps")
		assert.EqualValues(t, 3, f.rows(ids["unreadable"]))
		assert.EqualValues(t, 3, f.rows(ids["waiting"]))
	})
}

// textOf returns the texts and bytes in the arguments of a statement.
func textOf(v reflect.Value) (text string) {
	switch k := v.Kind(); {
	case k == reflect.String:
		return v.String()
	case k == reflect.Pointer, k == reflect.Interface:
		return textOf(v.Elem())
	case k != reflect.Slice:
		return ""
	case v.Type().Elem().Kind() == reflect.Uint8:
		return string(v.Bytes())
	}
	for i := range v.Len() {
		text += textOf(v.Index(i))
	}
	return text
}

// Each write sends all that the database stores, so the bytes of the arguments bound its log.
func TestLongWorkflow_CostGrowsLinearly(t *testing.T) {
	services.Extended(t)
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		var statements, bytes atomic.Int64
		sqltest.CountStatements(f.db).Sent = func(sql string, args []any) {
			if text := textOf(reflect.ValueOf(args)); strings.Contains(sql, "jobs_steps") || strings.Contains(text, `{"rev":`) {
				statements.Add(1)
				bytes.Add(int64(len(text)))
			}
		}
		f.start()
		for name, run := range map[string]func(ctx context.Context, id string, times int) error{
			"steps": func(ctx context.Context, _ string, times int) error {
				return storeSteps(ctx, "step ", 100*times, 10, new(atomic.Int64))
			},
			"bytes": func(ctx context.Context, _ string, times int) error {
				return storeSteps(ctx, "step ", 100, 2000*times, new(atomic.Int64))
			},
			"waits": func(ctx context.Context, id string, times int) (err error) {
				for i := 0; i < 100*times && err == nil; i++ {
					round := approval.For(fmt.Sprint(i))
					_, err = job.Step(ctx, fmt.Sprint("ask ", i), func(ctx context.Context) (bool, error) { return true, round.Send(ctx, f.main, id, "yes") })
					if err == nil {
						_, _, err = round.Await(ctx, time.Hour)
					}
				}
				return err
			},
		} {
			t.Run(name, func(t *testing.T) {
				if name == "waits" { // each of the 1,100 waits takes a round through two queues
					services.TestAll(t)
				}
				cost := func(times int) (int64, int64) {
					statements.Store(0)
					bytes.Store(0)
					ended := make(chan error, 1)
					f.enqueue(fmt.Sprint(name, times), func(ctx context.Context, d *settle.Delivery) (string, error) {
						err := run(ctx, d.ID, times)
						if err == nil || settle.IsPermanent(err) {
							ended <- err
						}
						return "", err
					})
					require.NoError(t, <-ended)
					return statements.Load(), bytes.Load()
				}
				fewStatements, fewBytes := cost(1)
				moreStatements, moreBytes := cost(10)
				t.Logf("statements: %d and %d; bytes: %d and %d", fewStatements, moreStatements, fewBytes, moreBytes)
				assert.GreaterOrEqual(t, fewStatements, int64(100))
				assert.LessOrEqual(t, moreStatements, 15*fewStatements)
				assert.LessOrEqual(t, moreBytes, 15*fewBytes)
			})
		}
	})
}
