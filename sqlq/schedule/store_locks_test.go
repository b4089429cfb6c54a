package schedule

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
)

// This file tests a store alongside the application's open transactions, and under lasting failures.

var serverKinds = []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB}

// lockFailure matches the errors of a lock wait that was declined, or that the server has ended.
var lockFailure = regexp.MustCompile(`SQLSTATE 55P03|Error 3572|Error 1205|an uncommitted message`)

// lockedStore is a store whose target is a queue or an outbox. Its schedules run only on request.
type lockedStore struct {
	*storeProcess
	jobs string // the query that counts the committed jobs
}

// eachLockedStore runs a test in real time with each server, pool and target.
func eachLockedStore(t *testing.T, test func(t *testing.T, p lockedStore)) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		for _, variant := range []struct{ wrapped, outbox bool }{{false, false}, {false, true}, {true, false}, {true, true}} {
			if variant.wrapped && kind == sqltest.Postgres {
				continue
			}
			t.Run(fmt.Sprintf("wrapped=%t,outbox=%t", variant.wrapped, variant.outbox), func(t *testing.T) {
				sqltest.AllowFallbacks(t) // a slow machine can time out any batch
				dsn := sqltest.NewDatabase(t, kind)
				p := lockedStore{newStoreProcess(t, kind, &sqltest.ClockLine{DSN: dsn}).migrate(), "SELECT count(*) FROM jobs WHERE queue = 'main'"}
				if variant.wrapped {
					p.wrapMySQL(dsn)
				}
				if variant.outbox {
					box := outbox.New(p.db, outbox.Standard("outbox"), outbox.Options{})
					require.NoError(t, p.db.Migrate(t.Context(), box.Migrations()))
					p.To = box
					p.jobs = "SELECT count(*) FROM outbox"
				}
				test(t, p)
			})
		}
	}, serverKinds...)
}

// wrapMySQL replaces the process's pool with one of the application, whose lock waits last 50 s.
func (p *storeProcess) wrapMySQL(dsn string) {
	pool, err := sql.Open("mysql", dsn+"?multiStatements=true&interpolateParams=true")
	require.NoError(p.t, err)
	db, err := mysql.Wrap(pool, mysql.Options{})
	require.NoError(p.t, err)
	p.t.Cleanup(func() { require.NoError(p.t, errors.Join(db.Close(), pool.Close())) })
	p.db = db
	p.queue = storeQueue(db)
	p.Store = &Store{DB: db, To: p.queue}
}

func rareSchedule(name string, unique job.Option) Stored {
	return Stored{Name: name, When: Every(100_000 * time.Hour), Queue: "main", Job: storedReport.Template(name, unique)}
}

// request stores schedules, and requests a run of each.
func (p lockedStore) request(all ...Stored) {
	tx, in := p.begin()
	for _, s := range all {
		require.NoError(p.t, errors.Join(in.Put(p.t.Context(), s), in.RunNow(p.t.Context(), s.Name)))
	}
	require.NoError(p.t, tx.Commit())
}

// publishIn publishes the jobs of schedules as the application does.
func (p lockedStore) publishIn(tx *sql.Tx, all ...Stored) {
	for _, s := range all {
		m, err := s.Job()
		require.NoError(p.t, err)
		m.To = s.Queue
		require.NoError(p.t, p.To.PublishIn(p.t.Context(), p.execer(tx), m))
	}
}

func (p lockedStore) await(jobs int) {
	p.t.Helper()
	sqltest.Eventually(p.t, p.db.Database(), jobs, p.jobs)
}

// beforePublish calls a function with the messages of each later publish.
func (p *storeProcess) beforePublish(hook func([]settle.Message) error) {
	p.db.Database().Middleware = []settle.PublishMiddleware{func(next settle.PublishFunc) settle.PublishFunc {
		return func(ctx context.Context, to settle.Place, msgs []settle.Message) error {
			if err := hook(msgs); err != nil {
				return err
			}
			return next(ctx, to, msgs)
		}
	}}
}

func TestStoreServe_ContinuesWhileATransactionHoldsUniqueKeys(t *testing.T) {
	eachLockedStore(t, func(t *testing.T, p lockedStore) {
		var all, held []Stored
		for i := range 3 * storePartRows {
			name := fmt.Sprintf("customer/%03d", i)
			all = append(all, rareSchedule(name, job.Unique(name)))
			if i%4 == 1 && i < 2*storePartRows {
				held = append(held, all[i])
			}
		}
		p.request(all...)
		tx, _ := p.begin()
		p.publishIn(tx, held...)
		serveStore(t, p.Store)
		p.await(len(all) - len(held))
		sqltest.Eventually(t, p.db.Database(), len(held), "SELECT count(*) FROM stored_schedules WHERE failing = 1")
		const cause = "an uncommitted message" // the search has named the key, and no publish has timed out
		for _, s := range held {
			require.Eventually(t, func() bool { return strings.Contains(fmt.Sprint(p.get(s.Name).Err), cause) }, sqltest.Deadline, 10*time.Millisecond, s.Name)
			assert.True(t, p.get(s.Name).RunRequested)
		}
		require.NoError(t, tx.Rollback())
		p.await(len(all))
	})
}

// InnoDB checks a key that a finished job had together with the next key. The insert then waits for that one.
func TestStoreServe_ContinuesWhileInnoDBBlocksNeighbouringKeys(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		sqltest.AllowFallbacks(t)
		dsn := sqltest.NewDatabase(t, kind)
		p := lockedStore{newStoreProcess(t, kind, &sqltest.ClockLine{DSN: dsn}).migrate(), "SELECT count(*) FROM jobs"}
		p.wrapMySQL(dsn)
		var all []Stored
		for _, name := range []string{"a", "b", "c", "y", "z"} {
			all = append(all, rareSchedule(name, job.Unique(name)))
		}
		p.request(all...)
		snapshot, err := p.db.SQL().BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead}) // it prevents the purge
		require.NoError(t, err)
		require.NoError(t, snapshot.QueryRow(p.jobs).Scan(new(int)))
		tx, _ := p.begin()
		p.publishIn(tx, all[:2]...)
		require.NoError(t, tx.Commit())
		sqltest.Exec(t, p.db.Database(), "DELETE FROM jobs")
		tx, _ = p.begin()
		p.publishIn(tx, all[2])

		stop := serveStore(t, p.Store)
		p.await(len(all) - 2)
		cause := "waiting for an open transaction"
		if kind == sqltest.MariaDB { // which can decline to wait
			cause = "Error 1205"
		}
		require.Eventually(t, func() bool { return strings.Contains(fmt.Sprint(p.get("b").Err), cause) }, sqltest.Deadline, 10*time.Millisecond)
		require.NoError(t, errors.Join(tx.Rollback(), snapshot.Rollback()))
		require.NoError(t, p.RunNow(t.Context(), "b")) // ends its backoff
		p.await(len(all))
		stop()
		for range p.db.SQL().Stats().Idle { // each transaction keeps its connection
			var timeout int
			tx, _ := p.begin()
			require.NoError(t, tx.QueryRow("SELECT @@innodb_lock_wait_timeout").Scan(&timeout))
			assert.Positive(t, timeout)
		}
	}, sqltest.MySQL, sqltest.MariaDB)
}

// The caller of the search for uncommitted keys holds a connection already.
func TestKeySearch_DoesNotWaitForAFullPool(t *testing.T) {
	eachStoreKind(t, func(t *testing.T, kind string) {
		p := &storeProcess{t: t}
		p.wrapMySQL(sqltest.NewDatabase(t, kind))
		p.db.SQL().SetMaxOpenConns(1)
		p.begin()
		ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
		defer cancel()
		pool := p.db.Database().DB.(interface {
			ReadUncommitted(context.Context, []driver.Step) error
		})
		require.Error(t, pool.ReadUncommitted(ctx, nil))
		assert.NoError(t, ctx.Err())
	}, sqltest.MySQL)
}

func TestStorePut_CommitsAfterItsTransactionEnqueuedTheJob(t *testing.T) {
	eachLockedStore(t, func(t *testing.T, p lockedStore) {
		all := []Stored{rareSchedule("plain", job.Unique("a")), rareSchedule("timed", job.UniqueFor("b", time.Hour))}
		if _, ok := p.To.(*engine.Queue); ok {
			all = append(all, rareSchedule("waiting", job.UniqueWhileWaiting("c")))
		}
		var claimed atomic.Pointer[chan struct{}]
		p.beforePublish(func([]settle.Message) error {
			if signal := claimed.Swap(nil); signal != nil {
				close(*signal)
				time.Sleep(50 * time.Millisecond) // usually the put then waits for the store's transaction
			}
			return nil
		})
		for range 2 { // the second time, the transaction's job is a duplicate
			for _, s := range all {
				p.request(s)
				tx, in := p.begin()
				p.publishIn(tx, s)
				signal := make(chan struct{})
				claimed.Store(&signal)
				stop := serveStore(t, p.Store)
				<-signal
				require.NoError(t, in.Pause(t.Context(), s.Name), s.Name)
				require.NoError(t, in.Put(t.Context(), s), s.Name)
				require.NoError(t, in.Delete(t.Context(), s.Name), s.Name)
				require.NoError(t, tx.Commit())
				stop()
			}
		}
		p.await(len(all))
	})
}

// A deadlock ends either transaction, so the test above could pass by chance. A publish that does not wait
// cannot deadlock.
func TestStoreServe_DoesNotWaitForALockedKey(t *testing.T) {
	eachLockedStore(t, func(t *testing.T, p lockedStore) {
		all := []Stored{rareSchedule("new", job.Unique("a")), rareSchedule("timed", job.UniqueFor("b", time.Hour))}
		if _, ok := p.To.(*engine.Queue); ok {
			all = append(all, rareSchedule("waiting", job.UniqueWhileWaiting("c")))
		}
		tx, _ := p.begin()
		p.publishIn(tx, all[1:]...)
		require.NoError(t, tx.Commit())
		p.request(all...)
		tx, _ = p.begin()
		p.publishIn(tx, all...)
		serveStore(t, p.Store)
		for _, s := range all {
			require.Eventually(t, func() bool {
				err := p.get(s.Name).Err
				return err != nil && lockFailure.MatchString(err.Error())
			}, sqltest.Deadline, 10*time.Millisecond, s.Name)
		}
	})
}

func TestStoreServe_BacksOffWhileEveryPublishFails(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		const schedules = 600
		p.putMany("", schedules, Every(time.Minute))
		var healthy atomic.Bool
		var publishes atomic.Int64
		p.beforePublish(func([]settle.Message) error {
			if publishes.Add(1); !healthy.Load() {
				return errors.New("no key to encrypt with")
			}
			return nil
		})
		begins := countBegins(p.db.Database())
		serveStore(t, p.Store)
		elapse(80 * time.Second)
		assert.Less(t, begins.Load(), int64(150))
		assert.Less(t, publishes.Load(), int64(schedules+21*storeRetryRows+150))
		assert.ErrorContains(t, p.get("599").Err, "no key to encrypt with")
		healthy.Store(true)
		elapse(20 * time.Second)
		assert.Len(t, p.jobsAfter(0), schedules)
	}, sqltest.SQLite, sqltest.Postgres)
}

func TestStoreServe_TriesEachInstantDuringABackoff(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		start := time.Now()
		p.put("last", Every(time.Minute), MissedLast)
		p.put("none", Every(time.Minute), MissedNone)
		p.beforePublish(func([]settle.Message) error {
			if time.Since(start) < 10*time.Minute+30*time.Second {
				return errors.New("no key to encrypt with")
			}
			return nil
		})
		serveStore(t, p.Store)
		elapse(12*time.Minute + 5*time.Second)
		want := []time.Duration{11 * time.Minute, 12 * time.Minute}
		assert.Equal(t, map[string][]time.Duration{"last": want, "none": want}, p.runs(start))
	}, sqltest.SQLite)
}

func TestStoreServe_BacksOffWhileDueRowsAreLocked(t *testing.T) {
	eachStoreOnFakeClock(t, func(t *testing.T, p *storeProcess) {
		start := time.Now()
		p.put("locked", Every(10*time.Second), MissedAll)
		p.put("free", Every(15*time.Second), MissedAll)
		tx, in := p.begin()
		require.NoError(t, in.Pause(t.Context(), "locked"))
		begins := countBegins(p.db.Database())
		serveStore(t, p.Store)
		elapse(time.Minute)
		assert.Len(t, p.runs(start)["free"], 4, "the last is on time")
		assert.Less(t, begins.Load(), int64(45), "one try every two seconds, and the batches")
		require.NoError(t, tx.Rollback())
		elapse(lastLocked)
		assert.Len(t, p.runs(start)["locked"], 6)
	}, serverKinds...)
}

// beginCounter counts the connections that are taken for durable transactions.
type beginCounter struct {
	driver.DB
	n *atomic.Int64
}

func countBegins(db *engine.Database) *atomic.Int64 {
	counter := beginCounter{db.Durable, new(atomic.Int64)}
	db.Durable = counter
	return counter.n
}

func (c beginCounter) Conn(ctx context.Context) (driver.Conn, error) {
	c.n.Add(1)
	return c.DB.Conn(ctx)
}
