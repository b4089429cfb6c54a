package failover

import (
	"context"
	"database/sql"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/record"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

// Every transaction takes longer than the first time limit, which is 250 ms for this lease.
func TestSlowDatabase_SettlesEveryVerdict(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		server   server
		wrap, tx bool
		delay    time.Duration
	}{
		"postgres Wrap":  {server: servers[0], wrap: true, delay: 150 * time.Millisecond},
		"mysql Wrap":     {server: servers[1], wrap: true, delay: 40 * time.Millisecond},
		"mysql HandleTx": {server: servers[2], tx: true, delay: 40 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, string(c.server.shared))
			t.Parallel()
			s := newSite(t, c.server, c.server.shared, c.wrap)
			db := s.connect(t)
			q := sqltest.Create(t, db.Database(), sqltest.In(jobs("main"), sqlq.Lease{For: 2 * time.Second}))
			sqltest.Publish(t, q, "ack", "retry", "dead")
			handle := func(_ context.Context, d *settle.Delivery) settle.Outcome {
				s.line.Delay(c.delay)
				switch string(d.Body) {
				case "retry":
					return settle.RetryAfter(time.Hour, assert.AnError)
				case "dead":
					return settle.DeadLetter(assert.AnError)
				}
				return settle.Ack()
			}
			var rejections atomic.Int64
			sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Observer = sqltest.Notices(func(n settle.Notice) {
					if n.Kind == settle.NoticeRefused && n.Delivery != nil {
						rejections.Add(1)
					}
				})
				o := settle.Options{Workers: 3, MaxAttempts: 5, DeadLetter: "dead"}
				if !c.tx {
					rt.Handle(q, handle, o)
					return
				}
				mysql.HandleTx(rt, db.(*mysql.DB).Queue(q.Table()), func(ctx context.Context, _ *sql.Tx, d *settle.Delivery) settle.Outcome {
					return handle(ctx, d)
				}, o)
			})
			defer s.line.Restore()
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				assert.Equal(c, []int64{2}, s.numbers("SELECT id FROM NAME.jobs WHERE queue = 'main'"))
				assert.Len(c, s.numbers("SELECT id FROM NAME.jobs WHERE attempt > 1 AND locked_until IS NULL"), 2)
			}, sqltest.Deadline, poll)
			assert.Zero(t, rejections.Load(), "no row was parked")
		})
	}
}

// A trigger makes each write of a running job slower than its first time limit.
func TestSlowDatabase_RenewsLeaseAndStoresProgress(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for column, seconds := range map[string]string{"locked_until": "0.6", "progress": "1.2"} {
		t.Run(column, func(t *testing.T) {
			t.Parallel()
			s := newSite(t, servers[0], servers[0].shared, false)
			db := s.connect(t).Database()
			table := sqlq.Jobs("jobs", "main")
			if column == "locked_until" {
				table.Form = sqlq.Lease{For: 4 * time.Second}
			}
			q := sqltest.Create(t, db, table)
			sqltest.Exec(t, db, `CREATE TABLE writes (n int);
				CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
					PERFORM pg_sleep(`+seconds+`); INSERT INTO writes VALUES (1); RETURN NEW; END $$;
				CREATE TRIGGER linger BEFORE UPDATE OF `+column+` ON jobs FOR EACH ROW WHEN (NEW.attempt = OLD.attempt) EXECUTE FUNCTION linger()`)
			sqltest.Publish(t, q, "a")
			sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					record.Of(d.Native).SetProgress(record.Progress{Done: 1})
					<-t.Context().Done()
					return settle.Ack()
				}, settle.Options{Workers: 1})
			})
			sqltest.Eventually(t, db, true, "SELECT count(*) > 0 FROM writes")
		})
	}
}

// One row's ack is slow while fast acks keep resetting the session's time limit.
func TestSlowRow_SettlesAmongFastRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	s := newSite(t, servers[0], servers[0].shared, false)
	db := s.connect(t).Database()
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, db, `CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(1.3); RETURN OLD; END $$;
		CREATE TRIGGER linger BEFORE DELETE ON jobs FOR EACH ROW WHEN (OLD.id = 1) EXECUTE FUNCTION linger()`)
	sqltest.Publish(t, q, "slow")
	c := sqltest.Open(t, q, settle.Registration{Workers: 2})
	slow := sqltest.Receive(t, c, 1)[0]
	for end := time.Now().Add(sqltest.Deadline); time.Now().Before(end); {
		err := sqltest.SettleOnce(c, sqltest.Ack, slow)[0]
		if err == nil {
			return
		}
		require.False(t, settle.IsRefused(err), "a timeout parked the row: %v", err)
		require.NotErrorIs(t, err, database.ErrForeign, "no other session has a lock")
		sqltest.Publish(t, q, "fast")
		sqltest.Drain(t, c, 1)
	}
	t.Fatal("the slow row was never settled")
}

func TestOutage_DuringCommitOfHandlerSpendsNoAttempt(t *testing.T) {
	t.Parallel()
	for _, kind := range servers[:2] {
		t.Run(string(kind.shared), func(t *testing.T) {
			t.Parallel()
			s := newSite(t, kind, kind.shared, false)
			c := s.connect(t)
			q := sqltest.Create(t, c.Database(), sqltest.LongLease())
			sqltest.Exec(t, c.Database(), "CREATE TABLE effects (path varchar(40), n bigint)")
			sqltest.Publish(t, q, "7")
			var calls atomic.Int64
			handle := func(ctx context.Context, tx *sql.Tx, d *settle.Delivery) settle.Outcome {
				outcome := sqlHandler("tx")(ctx, tx, d)
				if calls.Add(1) == 1 {
					connectionsCut.begin(t, s)
				}
				return outcome
			}
			sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Observer = sqltest.Notices(func(n settle.Notice) {
					if n.Kind == settle.NoticeSettleFailed {
						s.line.Restore()
					}
				})
				o := settle.Options{Workers: 1, MaxAttempts: 1, DeadLetter: "dead"}
				switch db := c.(type) {
				case *postgres.DB:
					postgres.HandleSQLTx(rt, db.Queue(q.Table()), handle, o)
				case *mysql.DB:
					mysql.HandleTx(rt, db.Queue(q.Table()), handle, o)
				}
			})
			require.EventuallyWithT(t, func(c *assert.CollectT) {
				assert.Equal(c, []int64{0}, s.numbers("SELECT count(*) FROM NAME.jobs WHERE queue = 'main'"))
			}, sqltest.Deadline, poll)
			assert.Equal(t, []int64{7}, s.effects("tx")())
		})
	}
}
