package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// lossy wraps a database so that commits lose their reply, which real SQLite cannot be made to do.
// mode decides whether the commit takes effect.
type lossy struct {
	engine.DB
	mode *atomic.Int32
}

const (
	replies     int32 = iota
	committed         // the commit takes effect and its reply is lost
	uncommitted       // the commit is rolled back and its reply is lost
)

var errReplyLost = errors.New("the answer is lost")

func (l lossy) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := l.DB.Conn(ctx)
	return lossyConn{conn, l.mode}, err
}

type lossyConn struct {
	engine.Conn
	mode *atomic.Int32
}

func (l lossyConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := l.Conn.Begin(ctx, first...)
	return lossyTx{tx, l.mode}, err
}

type lossyTx struct {
	engine.Tx
	mode *atomic.Int32
}

func (l lossyTx) Commit(ctx context.Context, last, after []engine.Step) error {
	switch l.mode.Load() {
	case committed:
		if err := l.Tx.Commit(ctx, last, after); err != nil {
			return err
		}
		return driver.Unsure(errReplyLost)
	case uncommitted:
		return errors.Join(driver.Unsure(errReplyLost), l.Tx.Rollback(ctx))
	default:
		return l.Tx.Commit(ctx, last, after)
	}
}

// A settlement whose commit reply was lost succeeds when it is repeated, whether or not the first
// commit took effect.
func TestLostReply_RepeatedSettlementSucceeds(t *testing.T) {
	for name, mode := range map[string]int32{"committed": committed, "not committed": uncommitted} {
		for _, v := range []settle.Verdict{ack, drop, retry, release, deadLetterVerdict, {Action: settle.ActionRetry, Delay: time.Hour}} {
			for _, table := range []sqlq.Table{leased(time.Minute), advisory("{id}")} {
				t.Run(name+"/"+v.Action.String()+v.Delay.String(), func(t *testing.T) {
					db := openFile(t, Options{})
					q := newQueue(t, db, table)
					var lose atomic.Int32
					db.db.DB = lossy{db.db.DB, &lose}
					sqltest.Publish(t, q, "a")
					c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 5, DeadLetter: "main.dead"})
					d := sqltest.Receive(t, c, 1)[0]
					lose.Store(mode)
					err := sqltest.Settle(c, d, v)
					if !sqltest.Leased(table) && v == retry && err == nil {
						t.Skip("an advisory retry may need no statement")
					}
					require.ErrorIs(t, err, errReplyLost)
					require.NotErrorIs(t, err, settle.ErrLeaseLost)
					lose.Store(replies)
					require.NoError(t, sqltest.Settle(c, d, v))
					want := map[settle.Action]string{
						settle.ActionAck: "", settle.ActionDrop: "", settle.ActionRetry: "main 2", settle.ActionRelease: "main 1", settle.ActionDeadLetter: "main.dead 2",
					}[v.Action]
					assert.Equal(t, want, sqltest.One[string](t, &db.db, "SELECT coalesce(group_concat(queue || ' ' || attempt), '') FROM jobs"), "the verdict must be applied exactly once")
				})
			}
		}
	}
}

// The ack's reply is lost, the lease expires, and another consumer claims the row. Repeating the
// ack fails with ErrLeaseLost.
func TestLostReply_ReclaimedRowIsLeaseLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openFile(t, Options{})
		q := newQueue(t, db, leased(200*time.Millisecond))
		var lose atomic.Int32
		db.db.DB = lossy{db.db.DB, &lose}
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		lose.Store(uncommitted) // renewals fail too
		require.ErrorIs(t, sqltest.Settle(c, d, ack), errReplyLost)
		ended := func() bool {
			return sqltest.One[int](t, &db.db, "SELECT locked_until < ? FROM jobs", time.Now().UnixMicro()) == 1
		}
		require.Eventually(t, ended, deadline, time.Millisecond)
		sqltest.Exec(t, &db.db, "UPDATE jobs SET attempt = attempt + 1, locked_until = locked_until + 60000000")
		lose.Store(replies)
		require.ErrorIs(t, sqltest.Settle(c, d, ack), settle.ErrLeaseLost)
		assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	})
}

// After a renewal loses its reply, the row may have either of two tokens. Neither a settlement nor
// the next renewal may treat the lease as lost.
func TestLostReply_RenewalKeepsLease(t *testing.T) {
	for name, mode := range map[string]int32{"committed": committed, "not committed": uncommitted} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := openFile(t, Options{})
				q := newQueue(t, db, leased(400*time.Millisecond))
				var lose atomic.Int32
				db.db.DB = lossy{db.db.DB, &lose}
				sqltest.Publish(t, q, "a", "b")
				lost := make(chan settle.Notice, 10)
				c := sqltest.Open(t, q, settle.Registration{Workers: 2, Notify: func(n settle.Notice) { lost <- n }})
				ds := sqltest.Receive(t, c, 2)
				token := sqltest.One[int64](t, &db.db, "SELECT max(locked_until) FROM jobs")
				lose.Store(mode)
				if mode == committed {
					require.Eventually(t, func() bool { return sqltest.One[int64](t, &db.db, "SELECT max(locked_until) FROM jobs") > token }, deadline, time.Millisecond)
				} else {
					time.Sleep(250 * time.Millisecond) // long enough for a renewal
				}
				lose.Store(replies)
				require.NoError(t, sqltest.Settle(c, ds[0], ack))
				now := sqltest.One[int64](t, &db.db, "SELECT max(locked_until) FROM jobs")
				require.Eventually(t, func() bool { return sqltest.One[int64](t, &db.db, "SELECT max(locked_until) FROM jobs") > now }, deadline, time.Millisecond, "renewals must continue")
				require.NoError(t, sqltest.Settle(c, ds[1], ack))
				assert.Empty(t, lost)
			})
		})
	}
}

// Several renewals in a row lose their replies, and only the first took effect. The ack still
// succeeds.
func TestLostReply_SeveralRenewalsKeepLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openFile(t, Options{})
		q := newQueue(t, db, leased(2*time.Second))
		var lose atomic.Int32
		db.db.DB = lossy{db.db.DB, &lose}
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, q, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		const token = "SELECT locked_until FROM jobs"
		claimed := sqltest.One[int64](t, &db.db, token)
		lose.Store(committed)
		require.Eventually(t, func() bool { return sqltest.One[int64](t, &db.db, token) > claimed }, deadline, time.Millisecond)
		lose.Store(uncommitted)
		time.Sleep(500 * time.Millisecond) // long enough for two more renewals
		lose.Store(replies)
		require.NoError(t, sqltest.Settle(c, d, ack))
	})
}

// A claim that loses its reply may have used an attempt. The row is delivered once its lease
// expires.
func TestLostReply_ClaimedRowIsRedelivered(t *testing.T) {
	for name, mode := range map[string]int32{"committed": committed, "not committed": uncommitted} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := openFile(t, Options{})
				q := newQueue(t, db, leased(100*time.Millisecond))
				var lose atomic.Int32
				db.db.DB = lossy{db.db.DB, &lose}
				sqltest.Publish(t, q, "a")
				c := sqltest.Open(t, q, settle.Registration{})
				lose.Store(mode)
				n, err := c.Receive(t.Context(), make([]*settle.Delivery, 1))
				require.ErrorIs(t, err, errReplyLost)
				require.Zero(t, n)
				lose.Store(replies)
				d := sqltest.Receive(t, c, 1)[0]
				assert.Equal(t, map[int32]int{committed: 2, uncommitted: 1}[mode], d.Attempt)
				require.NoError(t, sqltest.Settle(c, d, ack))
			})
		})
	}
}

// An event whose commit reply was lost is not applied twice, however it removed the row from the
// queue.
func TestLostReply_EventIsAppliedOnce(t *testing.T) {
	for name, leave := range map[string]string{
		"deleted": "DELETE FROM jobs WHERE id = :id", "another group": "UPDATE jobs SET queue = 'archive' WHERE id = :id", "processed": "UPDATE jobs SET processed_at = 1 WHERE id = :id",
	} {
		for _, table := range []sqlq.Table{leased(time.Minute), advisory("{id}")} {
			for mode := committed; mode <= uncommitted; mode++ {
				t.Run(fmt.Sprintf("%s/%T/%d", name, table.Form, mode), func(t *testing.T) {
					db := openFile(t, Options{})
					sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry)")
					table.ProcessedAt = "processed_at"
					table.Events = map[string][]string{"paid": {leave, "INSERT INTO ledger VALUES (:id)"}}
					q := newQueue(t, db, table)
					var lose atomic.Int32
					db.db.DB = lossy{db.db.DB, &lose}
					sqltest.Publish(t, q, "a")
					c := sqltest.Open(t, q, settle.Registration{})
					d := sqltest.Receive(t, c, 1)[0]
					paid := settle.Verdict{Action: settle.ActionEvent, Event: &settle.NamedEvent{Name: "paid"}}
					lose.Store(mode)
					require.ErrorIs(t, sqltest.Settle(c, d, paid), errReplyLost)
					lose.Store(replies)
					require.NoError(t, sqltest.Settle(c, d, paid))
					assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM ledger"))
				})
			}
		}
	}
}

// An event's commit loses its reply in a handler's transaction. Settle succeeds only if the commit
// took effect.
func TestLostReply_EventInTxReportsItsResult(t *testing.T) {
	for took, want := range map[bool]string{true: "archive 1", false: "main 0"} {
		db := openFile(t, Options{})
		sqltest.Exec(t, &db.db, "CREATE TABLE ledger (entry)")
		table := leased(time.Minute)
		table.Events = map[string][]string{"paid": {"UPDATE jobs SET queue = 'archive' WHERE id = :id", "INSERT INTO ledger VALUES (:id)"}}
		q := newQueue(t, db, table)
		source, _ := engine.Transactional[*sql.Tx](q.Queue, engine.TxRules{OneAtATime: true}, func(ctx context.Context) (engine.HandlerTx[*sql.Tx], error) {
			tx, err := begin(ctx, db.pool)
			tx.Commit = func() error {
				end := tx.Rollback
				if took {
					end = tx.Native.Commit
				}
				return errors.Join(driver.Unsure(errReplyLost), end())
			}
			return tx, err
		}, nil)
		sqltest.Publish(t, q, "a")
		c := sqltest.Open(t, source, settle.Registration{Timeout: time.Second})
		err := sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], settle.Verdict{Action: settle.ActionEvent, Event: &settle.NamedEvent{Name: "paid"}})
		assert.Equal(t, took, err == nil, "%v", err)
		assert.Equal(t, want, sqltest.One[string](t, &db.db, "SELECT queue || ' ' || (SELECT count(*) FROM ledger) FROM jobs"))
	}
}

func TestLostReply_RedriveIsReportedAsUnknown(t *testing.T) {
	db := openFile(t, Options{})
	q := newQueue(t, db, leased(time.Minute))
	var lose atomic.Int32
	db.db.Durable = lossy{db.db.Durable, &lose}
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 5, DeadLetter: "main.dead"})
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], deadLetterVerdict))
	lose.Store(committed)
	r, err := deadletter.Redrive(t.Context(), q.DeadLetters("main.dead"), deadletter.Filter{}, deadletter.Options{})
	lose.Store(replies)
	assert.ErrorIs(t, err, errReplyLost)
	assert.Equal(t, []int{0, 0, 1}, []int{r.Done, r.Refused, r.Unknown})
}
