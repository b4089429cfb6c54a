package app_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

const keptHolds = "SELECT count(*) FROM jobs WHERE queue = 'main/unique' AND unique_key LIKE 'settle-kept:%'"

// keyedFlows is flows with transactions at the server's default isolation level.
type keyedFlows struct {
	*flows
	inTx        func(work func(engine.TxPublisher) error) error
	hasSnapshot bool // that level is REPEATABLE READ
}

// eachKeyedFlows is like eachFlows. Its consumers sweep the holds of keys about once a second.
func eachKeyedFlows(t *testing.T, test func(*testing.T, keyedFlows)) {
	eachKeyedFlowsIn(t, sqltest.ExtendedOnMySQL, test)
}

// eachKeyedFlowsIn is like eachKeyedFlows, with other tiers for the databases.
func eachKeyedFlowsIn(t *testing.T, tiers services.Tiers, test func(*testing.T, keyedFlows)) {
	const poll, wrapped = 10 * time.Millisecond, "wrapped"
	t.Parallel()
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB, wrapped} {
		t.Run(kind, func(t *testing.T) {
			tiers.Declare(t, kind)
			if kind == wrapped {
				services.Extended(t)
			}
			t.Parallel()
			var f keyedFlows
			f.inTx = func(work func(engine.TxPublisher) error) error {
				return f.db.Transact(t.Context(), f.db.DB, func(tx engine.Execer) error { return work(f.main.PublisherIn(tx)) })
			}
			switch address := sqltest.NewDatabase(t, strings.Replace(kind, wrapped, sqltest.MySQL, 1)); kind {
			case sqltest.SQLite:
				db, err := sqlite.Open(address, sqlite.Options{Poll: poll})
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, db.Close()) })
				f.flows = newFlows(t, db, app.Config{})
			case sqltest.Postgres:
				db, err := postgres.Open(address, postgres.Options{Poll: poll})
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, db.Close()) })
				f.flows = newFlows(t, db, app.Config{})
			default:
				open := mysql.Open
				if kind == wrapped {
					pool, err := sql.Open("mysql", address)
					require.NoError(t, err)
					t.Cleanup(func() { assert.NoError(t, pool.Close()) })
					open = func(_ string, o mysql.Options) (*mysql.DB, error) { return mysql.Wrap(pool, o) }
				}
				db, err := open(address, mysql.Options{Poll: poll})
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, db.Close()) })
				f.flows = newFlows(t, db, app.Config{})
				f.hasSnapshot = true
				f.inTx = func(work func(engine.TxPublisher) error) error {
					tx, err := db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
					if err != nil {
						return err
					}
					if err := work(f.main.PublisherIn(mysql.Tx(tx))); err != nil {
						return errors.Join(err, tx.Rollback())
					}
					return tx.Commit()
				}
			}
			test(t, f)
		})
	}
}

func (f *flows) enqueueKept(name string, function flowFunc, options ...job.Option) string {
	return f.enqueue(name, function, append(options, job.UniqueWhileKept(name))...)
}

// keeps checks that the job with the id has the key.
func (f *flows) keeps(id, key string) {
	f.t.Helper()
	found, err := flow.Find(f.t.Context(), f.main, key)
	require.NoError(f.t, err)
	assert.Equal(f.t, id, found, key)
	found, err = flow.Enqueue(f.t.Context(), f.main, "duplicate", job.UniqueWhileKept(key))
	require.NoError(f.t, err)
	assert.Equal(f.t, id, found, key)
}

func (f *flows) isFree(key string) {
	f.t.Helper()
	_, err := flow.Find(f.t.Context(), f.main, key)
	assert.ErrorIs(f.t, err, sqlq.ErrNotFound, key)
}

// startAndSignal is what a webhook does.
func startAndSignal(ctx context.Context, queue settle.Publisher, key string) (string, error) {
	id, err := flow.Enqueue(ctx, queue, "order", job.UniqueWhileKept(key))
	if err != nil {
		return "", err
	}
	if found, err := flow.Find(ctx, queue, key); found != id {
		return "", errors.Join(err, fmt.Errorf("found job %q instead of %q", found, id))
	}
	return id, approval.Send(ctx, queue, id, "paid "+key)
}

func TestUniqueWhileKept_LastsInEveryState(t *testing.T) {
	eachKeyedFlowsIn(t, sqltest.ExtendedOnMariaDB, func(t *testing.T, f keyedFlows) {
		ctx := t.Context()
		done := f.enqueueKept("done", nil)
		waiting := f.enqueueKept("waiting", awaitsApproval(days))
		expired := f.enqueueKept("expired", nil, job.Expires(time.Microsecond))
		dead := f.enqueueKept("dead", func(context.Context, *settle.Delivery) (string, error) {
			return "", settle.Permanent(errors.New("no stock"))
		})
		f.keeps(done, "done")
		f.isFree("Done")
		f.start()

		f.result(done)
		f.keeps(done, "done")
		assert.ErrorIs(t, approval.Send(ctx, f.main, done, "late"), job.ErrSignalTooLate)
		id, err := flow.Enqueue(ctx, f.main, "duplicate", job.UniqueWhileKept("done"), job.ReportDuplicate())
		assert.ErrorIs(t, err, settle.ErrDuplicate)
		assert.Equal(t, done, id)
		f.until(expired, endedAs(sqlq.FinalExpired))
		f.keeps(expired, "expired")

		f.until(waiting, isWaiting)
		require.NoError(t, f.main.Cancel(ctx, waiting))
		f.keeps(waiting, "waiting")
		require.NoError(t, f.main.Resume(ctx, waiting))
		f.keeps(waiting, "waiting")

		f.until(dead, endedAs(sqlq.FinalDead))
		f.keeps(dead, "dead")
		f.define("dead", nil)
		_, err = deadletter.Redrive(ctx, f.main.DeadLetters("main.dead"), deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		f.result(dead)
		f.keeps(dead, "dead")

		// The copy runs without the key.
		_, err = f.main.ChangeJobs(ctx, []string{done}, sqlq.JobChange{Action: sqlq.JobRunAgain})
		require.NoError(t, err)
		require.Eventually(t, func() bool { return f.runsOf("done") == 2 }, sqltest.Deadline, 5*time.Millisecond)
		f.keeps(done, "done")
		assert.Zero(t, f.runsOf("duplicate"))
	})
}

func TestUniqueWhileKept_EndsWithTheRow(t *testing.T) {
	eachKeyedFlows(t, func(t *testing.T, f keyedFlows) {
		ctx := t.Context()
		live := f.enqueueKept("live", awaitsApproval(days))
		erased := f.enqueueKept("erased", nil, job.Key("ann"))
		deleted := f.enqueueKept("deleted", nil, job.Delay(days))
		reused := f.enqueueKept("reused", nil, job.Delay(days))
		purged := f.enqueueKept("purged", nil)
		f.enqueue("timed", nil, job.UniqueFor("timed", time.Microsecond))

		sqltest.Exec(t, f.db, "DELETE FROM jobs WHERE id IN ("+deleted+", "+reused+")")
		sqltest.Exec(t, f.db, "INSERT INTO jobs (id, queue, payload) VALUES ("+reused+", 'unrelated', '{}')")
		f.isFree("deleted")
		f.isFree("reused")
		// The job keeps its place before a later one with its ordering key.
		var msgs []settle.Message
		for _, key := range []string{"deleted", "deleted", "later"} {
			m, err := flow.Message(key, job.UniqueWhileKept(key), job.Key("bob"), job.Delay(days))
			require.NoError(t, err)
			msgs = append(msgs, m)
		}
		receipts, err := f.main.Enqueue(ctx, msgs...)
		require.NoError(t, err)
		assert.Equal(t, []sqlq.Receipt{{ID: receipts[0].ID}, {ID: receipts[0].ID, Duplicate: true}, {ID: receipts[2].ID}}, receipts)
		assert.Equal(t, receipts[0].ID, fmt.Sprint(sqltest.One[int64](t, f.db, "SELECT min(id) FROM jobs WHERE msg_key = 'bob'")))
		f.keeps(receipts[0].ID, "deleted")

		f.start()
		f.result(erased)
		f.result(purged)
		const holdsOf = "SELECT count(*) FROM jobs WHERE queue = 'main/unique' AND unique_key = '%s'"
		erasedHolds := fmt.Sprintf(holdsOf, "settle-kept:3b71ba108d416e9daab04d2b778c3e64") // the stored form must not change
		assert.EqualValues(t, 1, sqltest.One[int64](t, f.db, erasedHolds))
		_, err = f.deleteJobs(ctx, sqlq.JobFilter{Key: "ann"})
		require.NoError(t, err)
		assert.Zero(t, sqltest.One[int64](t, f.db, erasedHolds))
		f.isFree("erased")

		_, err = f.main.Purge(ctx, time.Microsecond)
		require.NoError(t, err)
		f.isFree("purged")
		second := f.enqueueKept("purged", nil)
		assert.NotEqual(t, purged, second)

		// These stale holds fill several pages of a sweep.
		farFuture := "'2200-01-01 00:00:00'"
		if f.db.OneWriter {
			farFuture = fmt.Sprint(time.Now().Add(days).UnixMicro())
		}
		var stale []string
		for n := range 1100 {
			stale = append(stale, fmt.Sprintf(`('main/unique', 'null', 'settle-kept:%03x', %s, '{"x-settle-hold":"a","x-settle-holder":"%s"}')`, 3*n, farFuture, purged))
		}
		sqltest.Exec(t, f.db, "INSERT INTO jobs (queue, payload, unique_key, retry_after, headers) VALUES "+strings.Join(stale, ", "))

		// Consumers delete the stale holds and, like those of earlier releases, the expired one.
		sqltest.Eventually(t, f.db, int64(4), keptHolds)
		sqltest.Eventually(t, f.db, int64(0), fmt.Sprintf(holdsOf, flow.UniqueKey("timed")))
		f.keeps(live, "live")
		f.keeps(second, "purged")
	})
}

func TestUniqueWhileKept_ConcurrentStartersShareOneJob(t *testing.T) {
	eachKeyedFlows(t, func(t *testing.T, f keyedFlows) {
		const keys, starters = 4, 3
		ctx := t.Context()
		stale := f.enqueue("order", awaitsApproval(days), job.UniqueWhileKept("0"))
		sqltest.Exec(t, f.db, "DELETE FROM jobs WHERE id = "+stale)

		var ids [keys][starters + 1]string
		var all sync.WaitGroup
		for n := range keys {
			key := fmt.Sprint(n)
			for i := range starters {
				all.Go(func() {
					assert.NoError(t, f.inTx(func(tx engine.TxPublisher) (err error) {
						if _, err = flow.Find(ctx, tx, key); err == nil || errors.Is(err, sqlq.ErrNotFound) {
							ids[n][i], err = startAndSignal(ctx, tx, key)
						}
						return err
					}))
				})
			}
			all.Go(func() {
				var err error
				ids[n][starters], err = flow.Enqueue(ctx, f.main, "order", job.UniqueWhileKept(key))
				assert.NoError(t, err)
			})
		}
		all.Wait()
		require.False(t, t.Failed())
		assert.EqualValues(t, keys, sqltest.One[int64](t, f.db, "SELECT count(*) FROM jobs WHERE queue = 'main'"))
		f.start()
		for n, same := range ids {
			assert.Equal(t, [...]string{same[0], same[0], same[0], same[0]}, same)
			assert.Equal(t, fmt.Sprint("paid ", n), f.result(same[0]))
		}
	})
}

func TestUniqueWhileKept_ReachesAJobThatIsNewerThanTheTransaction(t *testing.T) {
	eachKeyedFlowsIn(t, sqltest.ExtendedOnMariaDB, func(t *testing.T, f keyedFlows) {
		if f.db.OneWriter {
			t.Skip("no other transaction commits meanwhile")
		}
		ctx := t.Context()
		stale := f.enqueue("order", awaitsApproval(days), job.UniqueWhileKept("stale"))
		sqltest.Exec(t, f.db, "DELETE FROM jobs WHERE id = "+stale)
		for _, key := range []string{"new", "stale"} {
			var first string
			require.NoError(t, f.inTx(func(tx engine.TxPublisher) error {
				_, err := flow.Find(ctx, tx, key)
				assert.ErrorIs(t, err, sqlq.ErrNotFound)
				if first, err = startAndSignal(ctx, f.main, key); err != nil {
					return err
				}
				_, err = tx.Get(ctx, first)
				assert.Equal(t, f.hasSnapshot, errors.Is(err, sqlq.ErrNotFound))
				second, err := startAndSignal(ctx, tx, key)
				assert.Equal(t, first, second)
				assert.ErrorIs(t, approval.Send(ctx, tx, first, "another value"), job.ErrSignalConflict)
				return err
			}))
			assert.Zero(t, f.get(first).Attempts)
		}

		err := f.inTx(func(tx engine.TxPublisher) error {
			_, err := flow.Find(ctx, tx, "plain")
			assert.ErrorIs(t, err, sqlq.ErrNotFound)
			assert.NoError(t, approval.Send(ctx, tx, f.enqueue("plain", nil), "to a job without a key"))
			_, err = startAndSignal(ctx, tx, "rolled back")
			return errors.Join(err, errors.New("undo"))
		})
		require.EqualError(t, err, "undo")
		f.isFree("rolled back")
	})
}

func TestFind_ServesUniqueAndTheTypesOwnQueue(t *testing.T) {
	eachKeyedFlows(t, func(t *testing.T, f keyedFlows) {
		ctx := t.Context()
		id := f.enqueue("plain", nil, job.Unique("plain"))
		found, err := flow.Find(ctx, f.main, "plain")
		require.NoError(t, err)
		assert.Equal(t, id, found)
		require.NoError(t, f.main.Cancel(ctx, id))
		f.isFree("plain")

		routed := job.Define[string]("flow:routed", job.Defaults(job.To("other")))
		m, err := routed.Message("", job.UniqueWhileKept("müller's\n"))
		require.NoError(t, err)
		require.NoError(t, f.main.Publish(ctx, m))
		for _, queue := range []settle.Publisher{f.main, f.other} {
			id, err = routed.Find(ctx, queue, "müller's\n")
			require.NoError(t, err)
			assert.Equal(t, "other", f.get(id).Group)
		}
		f.isFree("müller's\n")
	})
}

func TestUniqueWhileKept_IsRejectedWhereAJobLosesItsRow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	db := openSQLite(t)
	a, _ := migrated(t, db, app.Config{})
	isRejected := func(err error, reason string) {
		t.Helper()
		assert.ErrorContains(t, err, reason)
		assert.True(t, settle.IsPermanent(err), err)
	}

	box := outbox.New(db, outbox.Standard("outbox"), outbox.Options{})
	require.NoError(t, box.CreateTable(ctx))
	_, err := greet.Enqueue(ctx, box.Publisher(), "ann", job.To("mail"), job.UniqueWhileKept("ann"))
	isRejected(err, "an outbox cannot see how long a job is kept")
	_, err = greet.Find(ctx, box.Publisher(), "ann")
	isRejected(err, "Find needs a queue table")

	ungrouped := db.Queue(sqlq.Jobs("jobs_dead", ""))
	require.NoError(t, ungrouped.CreateTable(ctx))
	_, err = greet.Enqueue(ctx, ungrouped, "ann", job.UniqueWhileKept("ann"))
	isRejected(err, "UniqueWhileKept needs the columns Group")

	// A publisher learns of a dead-letter table only from a running consumer.
	graves := db.Queue(sqlq.Jobs("graves", "mail"))
	require.NoError(t, graves.CreateTable(ctx))
	mail := a.Queue("mail", 1, app.With(settle.Options{DeadLetter: "table:graves"}))
	_, err = greet.Enqueue(ctx, mail, "ann", job.UniqueWhileKept("ann"))
	require.NoError(t, err)
	start(t, a.Run)
	sqltest.Eventually(t, db.Database(), int64(1), "SELECT count(*) FROM graves WHERE cause LIKE '%UniqueWhileKept needs dead letters in%'")
	_, err = greet.Enqueue(ctx, mail, "bob", job.UniqueWhileKept("bob"))
	isRejected(err, "UniqueWhileKept needs dead letters in the job's own table")
}
