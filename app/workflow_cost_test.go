package app_test

import (
	"context"
	"fmt"
	"regexp"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

// cost is what workflows add to the claims and settlements of their jobs. A batch of statements is one round trip,
// and so are the beginning and the end of a transaction.
type cost struct{ commits, roundTrips int }

// ofWorkflow matches the statements on the steps and on the tables of batches.
var ofWorkflow = regexp.MustCompile(`jobs_batch|jobs_children|SET "steps" =|^SELECT (CAST\()?"steps"`)

// costMeter adds up the cost of a database's calls.
type costMeter struct {
	mu    sync.Mutex
	total cost
}

func (m *costMeter) add(c cost) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.total.commits += c.commits
	m.total.roundTrips += c.roundTrips
}

// take returns the cost since its last call.
func (m *costMeter) take() cost {
	m.mu.Lock()
	defer m.mu.Unlock()
	total := m.total
	m.total = cost{}
	return total
}

type meteredDB struct {
	engine.DB
	meter *costMeter
}

func (db meteredDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	if ofWorkflow.MatchString(sql) {
		db.meter.add(cost{roundTrips: 1})
	}
	return db.DB.Query(ctx, sql, args...)
}

func (db meteredDB) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := db.DB.Conn(ctx)
	return meteredConn{conn, db.meter}, err
}

type meteredConn struct {
	engine.Conn
	meter *costMeter
}

func (c meteredConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	return &meteredTx{Tx: tx, meter: c.meter}, err
}

type meteredTx struct {
	engine.Tx
	meter          *costMeter
	calls          int
	counts, writes bool
}

var isWrite = regexp.MustCompile(`^(INSERT|UPDATE|DELETE)`)

func (tx *meteredTx) note(steps ...engine.Step) {
	tx.calls++
	for _, s := range steps {
		tx.counts = tx.counts || ofWorkflow.MatchString(s.SQL)
		tx.writes = tx.writes || isWrite.MatchString(s.SQL)
	}
}

func (tx *meteredTx) Exec(ctx context.Context, sql string, args ...any) (int64, error) {
	tx.note(engine.Step{SQL: sql})
	return tx.Tx.Exec(ctx, sql, args...)
}

func (tx *meteredTx) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	tx.note(engine.Step{SQL: sql})
	return tx.Tx.Query(ctx, sql, args...)
}

func (tx *meteredTx) Batch(ctx context.Context, steps []engine.Step) error {
	tx.note(steps...)
	return tx.Tx.Batch(ctx, steps)
}

func (tx *meteredTx) Commit(ctx context.Context, last, after []engine.Step) error {
	if tx.counts && tx.writes {
		tx.meter.add(cost{commits: 1})
	}
	tx.end()
	return tx.Tx.Commit(ctx, last, after)
}

func (tx *meteredTx) Rollback(ctx context.Context) error {
	tx.end()
	return tx.Tx.Rollback(ctx)
}

func (tx *meteredTx) end() {
	if tx.counts {
		tx.meter.add(cost{roundTrips: tx.calls + 2})
	}
}

// meteredFlows starts an app on SQLite. It must run on a fake clock.
func meteredFlows(t *testing.T, every time.Duration) (*flows, *costMeter) {
	f := newFlows(t, openSQLite(t), app.Config{Batches: batch.Options{Every: every}})
	meter := new(costMeter)
	f.db.DB = meteredDB{f.db.DB, meter}
	f.db.Durable = meteredDB{f.db.Durable, meter}
	for _, name := range []string{"1ms", "2ms", "3ms"} {
		f.define(name, func(context.Context, *settle.Delivery) (string, error) {
			length, err := time.ParseDuration(name)
			time.Sleep(length)
			return name, err
		})
	}
	f.start()
	time.Sleep(time.Second)
	return f, meter
}

// The clock is fake, so statements take no time, and any time beyond that of the handlers is a timer's.
func TestWaits_CostFewCommitsAndNoTimer(t *testing.T) {
	type waitFunc = func(ctx context.Context, name string) error
	call := func(ctx context.Context, name string) error {
		_, err := flow.Call(ctx, name, "1ms")
		return err
	}
	cases := map[string]struct {
		wait waitFunc
		took time.Duration
		cost cost
	}{
		"Call": {wait: call, took: time.Millisecond, cost: cost{2, 19}},
		"Call whose child ends before its parent is released": {
			wait: func(ctx context.Context, name string) error {
				err := call(ctx, name)
				if err != nil {
					time.Sleep(2 * time.Millisecond)
				}
				return err
			},
			took: 2 * time.Millisecond, cost: cost{2, 25},
		},
		"Map of 3": {
			wait: func(ctx context.Context, name string) error {
				_, err := flow.Map(ctx, name, []string{"1ms", "2ms", "3ms"})
				return err
			},
			took: 3 * time.Millisecond, cost: cost{2, 21},
		},
		"Sleep": {
			wait: func(ctx context.Context, name string) error { return job.Sleep(ctx, name, 20*time.Millisecond) },
			took: 20 * time.Millisecond, cost: cost{1, 6},
		},
		"Await that times out": {
			wait: func(ctx context.Context, name string) error {
				_, _, err := approval.For(name).Await(ctx, 20*time.Millisecond)
				return err
			},
			took: 20 * time.Millisecond, cost: cost{2, 9},
		},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, meter := meteredFlows(t, time.Hour)
				run := func(waits int) (took time.Duration, total cost) {
					meter.take()
					began := time.Now()
					f.enqueue("parent", func(ctx context.Context, _ *settle.Delivery) (string, error) {
						for i := range waits {
							if err := c.wait(ctx, fmt.Sprint(i)); err != nil {
								return "", err
							}
						}
						took = time.Since(began)
						return "", nil
					})
					time.Sleep(time.Second)
					synctest.Wait()
					return took, meter.take()
				}
				run(2) // the first use reads the catalog
				_, two := run(2)
				took, three := run(3)
				assert.Equal(t, 3*c.took, took)
				assert.Equal(t, c.cost, cost{three.commits - two.commits, three.roundTrips - two.roundTrips})
			})
		})
	}
}

func TestSignal_WakesAJobThatWasJustReleasedWithoutATimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := meteredFlows(t, time.Hour)
		var sent time.Time
		id := f.enqueue("waits", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if _, err := awaitsApproval(days)(ctx, d); err != nil {
				sent = time.Now()
				f.send(job.RowID(ctx), "yes")
				time.Sleep(time.Millisecond)
				return "", err
			}
			return time.Since(sent).String(), nil
		})
		assert.Equal(t, "1ms", f.result(id))
	})
}

func TestBatchService_SendsLittleWhileNothingChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, meter := meteredFlows(t, 500*time.Millisecond)
		perMinute := func() int {
			time.Sleep(70 * time.Second)
			meter.take()
			time.Sleep(time.Minute)
			return meter.take().roundTrips
		}
		assert.LessOrEqual(t, perMinute(), 16, "without a waiting parent")
		parent := f.enqueue("parent", calls([]string{"child"}, job.Delay(30*24*time.Hour)))
		assert.LessOrEqual(t, perMinute(), 112, "with one")

		// Plain SQL sends no notice, like a cancel in another process.
		child := f.children(parent, "all")[0]
		_, err := f.db.DB.Exec(t.Context(), "UPDATE jobs_batches SET state = 'cancelling'")
		require.NoError(t, err)
		time.Sleep(1100 * time.Millisecond)
		assert.Equal(t, sqlq.FinalCancelled, f.get(child).Final)
	})
}

func TestBatchService_RestoresItsIntervalWhenAMemberEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := meteredFlows(t, 500*time.Millisecond)
		time.Sleep(70 * time.Second)
		for range 2 { // a slow round could happen to finish one of them in time
			b, err := f.batches.Create(t.Context())
			require.NoError(t, err)
			_, err = flow.Enqueue(t.Context(), b, "member")
			require.NoError(t, err)
			time.Sleep(100 * time.Millisecond)
			_, err = f.db.DB.Exec(t.Context(), "UPDATE jobs_batches SET state = 'closed' WHERE state = 'open'")
			require.NoError(t, err)
			time.Sleep(600 * time.Millisecond)
			status, err := b.Status(t.Context())
			require.NoError(t, err)
			assert.Equal(t, batch.Succeeded, status.State)
		}
	})
}

func TestCall_RechecksAnOldWaitRarely(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, _ := meteredFlows(t, time.Hour)
		parent := f.enqueue("parent", calls([]string{"child"}, job.Delay(30*24*time.Hour)))
		time.Sleep(time.Second)
		started := f.entry(parent, "all").At
		weekAgo := started.Add(-7 * 24 * time.Hour)
		_, err := f.db.DB.Exec(t.Context(), "UPDATE jobs SET steps = replace(steps, ?, ?), retry_after = created_at WHERE id = ?",
			started.Format(time.RFC3339Nano), weekAgo.Format(time.RFC3339Nano), parent)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Equal(t, 2, f.runsOf("parent"))
		assert.InDelta(t, 7*24, time.Until(f.get(parent).Due).Hours(), 1)
	})
}
