package control

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type txHandler func(context.Context, engine.Execer, *settle.Delivery) settle.Outcome

// handleTx registers h with the HandleTx of the fleet's database.
func (f *fleet) handleTx(table sqlq.Table, h txHandler, o settle.Options) func(*settle.Runtime) *settle.Subscription {
	withSQL := func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
		return h(ctx, driver.SQLTx(tx), d)
	}
	return func(rt *settle.Runtime) *settle.Subscription {
		switch db := f.open(f.url).(type) {
		case *postgres.DB:
			return postgres.HandleTx(rt, db.Queue(table), func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
				return h(ctx, postgres.Tx(tx), d)
			}, o)
		case *mysql.DB:
			return mysql.HandleTx(rt, db.Queue(table), withSQL, o)
		default:
			o.Workers = 1
			o.Timeout = 10 * time.Second
			return sqlite.HandleTx(rt, db.(*sqlite.DB).Queue(table), withSQL, o)
		}
	}
}

func (f *fleet) openAccount() {
	sqltest.Exec(f.t, f.db.Database(), "CREATE TABLE account (balance integer)")
	sqltest.Exec(f.t, f.db.Database(), "INSERT INTO account VALUES (0)")
}

func (f *fleet) balance() int {
	return sqltest.One[int](f.t, f.db.Database(), "SELECT balance FROM account")
}

func readBalance(ctx context.Context, ex engine.Execer) (balance int, err error) {
	rows, err := ex.Query(ctx, "SELECT balance FROM account")
	if err != nil {
		return 0, err
	}
	for rows.Next() {
		err = rows.Scan(&balance)
	}
	return balance, errors.Join(err, rows.Err(), rows.Close())
}

// deposit loses an update unless it runs alone from its read to its commit.
func deposit(ctx context.Context, ex engine.Execer, _ *settle.Delivery) settle.Outcome {
	balance, err := readBalance(ctx, ex)
	if err == nil {
		_, err = ex.Exec(ctx, fmt.Sprintf("UPDATE account SET balance = %d", balance+1))
	}
	if err != nil {
		return settle.Retry(err)
	}
	return settle.Ack()
}

func TestConcurrency_HoldsUntilTheCommit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const deposits = 30
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		for _, form := range []sqlq.Form{sqlq.Lease{For: 5 * time.Minute}, sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "{id}"}} {
			for _, by := range []string{"transaction", "event", "batch of events"} {
				if _, rowLock := form.(sqlq.RowLock); rowLock && kind == sqltest.SQLite {
					continue
				}
				t.Run(fmt.Sprintf("%s/%T/%s", kind, form, by), func(t *testing.T) {
					t.Parallel()
					f := newFleet(t, kind)
					f.openAccount()
					table := sqltest.In(sqlq.Standard("jobs", ""), form)
					table.Events = map[string][]string{"deposited": {"DELETE FROM jobs WHERE id = :id", "UPDATE account SET balance = :balance"}}
					queue := sqltest.Create(t, f.db.Database(), table)
					f.limit(Limit{Concurrency: 1})
					for range deposits {
						require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
					}
					o := settle.Options{Workers: 4}
					register := f.handleTx(table, deposit, o)
					deposited := func(ctx context.Context, batch []*settle.Delivery) []settle.Outcome {
						balance, err := readBalance(ctx, f.db.Database().DB)
						assert.NoError(t, err)
						return slices.Repeat([]settle.Outcome{settle.Event("deposited", settle.Args{"balance": balance + len(batch)})}, len(batch))
					}
					switch by {
					case "event":
						register = func(rt *settle.Runtime) *settle.Subscription {
							return rt.Handle(queue, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
								return deposited(ctx, []*settle.Delivery{d})[0]
							}, o)
						}
					case "batch of events":
						o.BatchSize = 3
						register = func(rt *settle.Runtime) *settle.Subscription { return rt.HandleBatch(queue, deposited, o) }
					}
					r := f.run(f.ctl, register)
					f.await("all commits", func() bool { c := r.Status().Counts; return c.Ack+c.Events["deposited"] == deposits })
					r.stop()
					assert.Equal(t, deposits, f.balance())
				})
			}
		}
	}
}

// loseLeases makes the control's leases run out, as they do in a process that was frozen.
func loseLeases(c *Control) {
	c.poller.mu.Lock()
	defer c.poller.mu.Unlock()
	for _, g := range c.poller.gates {
		g.mu.Lock()
		g.revokeExpired(time.Now().Add(time.Hour))
		g.mu.Unlock()
	}
}

func TestConcurrency_LostPermitRollsBack(t *testing.T) {
	t.Parallel()
	for _, viaInbox := range []bool{false, true} {
		t.Run("inbox="+strconv.FormatBool(viaInbox), func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, sqltest.Postgres)
			f.openAccount()
			f.limit(Limit{Concurrency: 1})
			var once sync.Once
			handle := func(ctx context.Context, ex engine.Execer, d *settle.Delivery) settle.Outcome {
				o := deposit(ctx, ex, d)
				once.Do(func() { loseLeases(f.ctl) })
				return o
			}
			table := sqlq.Standard("jobs", "")
			queue := sqltest.Create(t, f.db.Database(), table)
			require.NoError(t, queue.Publish(t.Context(), settle.Message{}))
			o := settle.Options{MaxAttempts: 1, DeadLetter: "table:dead"}
			sqltest.Create(t, f.db.Database(), sqlq.Standard("dead", ""))
			register := f.handleTx(table, handle, o)
			if viaInbox {
				box := inbox.New(f.db.(*postgres.DB), inbox.Options{Consumer: "c"})
				require.NoError(t, box.CreateTable(t.Context()))
				register = func(rt *settle.Runtime) *settle.Subscription {
					return box.Handle(rt, queue, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
						return handle(ctx, postgres.Tx(tx), d)
					}, o)
				}
			}
			r := f.run(f.ctl, register)
			f.await("the ack", func() bool { return r.Status().Counts.Ack == 1 })
			assert.Equal(t, settle.Counts{Ack: 1, Release: 1}, r.Status().Counts)
			assert.Equal(t, 1, f.balance())
		})
	}
}

// committing is a source that claims to commit in Settle, and fails settlements on demand.
type committing struct {
	settle.Source
	fail func(*settle.Settlement) error
}

type committingConsumer struct {
	settle.Consumer
	fail func(*settle.Settlement) error
}

func (s committing) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	c, err := s.Source.Open(ctx, r)
	return committingConsumer{c, s.fail}, err
}

func (c committingConsumer) Traits() settle.Traits {
	t := c.Consumer.Traits()
	t.Transactional = true
	t.Delay = settle.DelayInProcess
	t.LongestDelay = 0
	return t
}

func (c committingConsumer) Settle(ctx context.Context, batch []settle.Settlement) {
	for i := range batch {
		if batch[i].Err = c.fail(&batch[i]); batch[i].Err == nil {
			c.Consumer.Settle(ctx, batch[i:i+1])
		}
	}
}

func TestConcurrency_PermitReturnsWhenNothingCanCommit(t *testing.T) {
	t.Parallel()
	failure := errors.New("failure")
	for name, c := range map[string]struct {
		outcome func() settle.Outcome
		err     error
	}{
		"in-process delay": {outcome: func() settle.Outcome { return settle.RetryAfter(time.Hour, failure) }},
		"failed retry":     {outcome: func() settle.Outcome { return settle.Retry(failure) }, err: failure},
		"parked ack":       {outcome: settle.Ack, err: &settle.RefusedError{Reason: "trigger", Err: failure}},
		"lost lease":       {outcome: settle.Ack, err: settle.ErrLeaseLost},
		"panic":            {outcome: func() settle.Outcome { panic(failure) }},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFleet(t, sqltest.SQLite)
			f.limit(Limit{Concurrency: 1})
			f.publish(1, settle.Message{Key: "first"})
			f.publish(1, settle.Message{Key: "second"})
			var overtaken atomic.Bool
			source := committing{f.queue, func(*settle.Settlement) error {
				if !overtaken.Load() {
					return c.err
				}
				return nil
			}}
			f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
				return rt.Handle(source, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					if d.Key == "first" {
						return c.outcome()
					}
					overtaken.Store(true)
					return settle.Ack()
				}, settle.Options{Workers: 1})
			})
			f.await("the second message", overtaken.Load)
		})
	}
}

func TestConcurrency_HoldsDuringCommitRetries(t *testing.T) {
	t.Parallel()
	f := newFleet(t, sqltest.SQLite)
	f.limit(Limit{Concurrency: 1})
	f.publish(2, settle.Message{})
	var mu sync.Mutex
	var events []string
	record := func(event string) int {
		mu.Lock()
		defer mu.Unlock()
		events = append(events, event)
		return len(events)
	}
	source := committing{f.queue, func(*settle.Settlement) error {
		if record("settle") < 4 {
			return errors.New("no response to the commit")
		}
		return nil
	}}
	r := f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
		return rt.Handle(source, func(context.Context, *settle.Delivery) settle.Outcome {
			record("handle")
			return settle.Ack()
		}, options(2))
	})
	f.finished()
	r.stop()
	assert.Equal(t, []string{"handle", "settle", "settle", "settle", "handle", "settle"}, events)
}

// stuckCommit is a source whose first Settle call loses the session and ignores its context.
type stuckCommit struct {
	settle.Source
	stuck   *atomic.Bool
	release <-chan struct{}
}

func (s stuckCommit) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	return committing{s.Source, func(*settle.Settlement) error {
		if s.stuck.Swap(true) {
			return nil
		}
		r.Notify(settle.Notice{Kind: settle.NoticeLost, Err: settle.ErrSessionLost})
		<-s.release
		return settle.ErrSessionLost
	}}.Open(ctx, r)
}

func TestConcurrency_AbandonedCommitReturnsItsPermit(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, sqltest.SQLite)
		release := make(chan struct{})
		defer close(release)
		f.limit(Limit{Concurrency: 1})
		f.publish(2, settle.Message{})
		f.run(f.ctl, func(rt *settle.Runtime) *settle.Subscription {
			ack := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }
			return rt.Handle(stuckCommit{f.queue, new(atomic.Bool), release}, ack, settle.Options{Workers: 2})
		})
		f.advance(time.Minute)
		assert.Zero(t, f.queue.Len())
	})
}
