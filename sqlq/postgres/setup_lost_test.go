package postgres

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// shortLease expires soon if the reply to a claim is lost with its connection.
var shortLease = sqlq.Lease{For: 2 * time.Second}

func TestConsumer_RecoversWhenRoleIsRestored(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	for name, c := range map[string]struct{ take, give string }{
		"its password":    {"ALTER ROLE %s PASSWORD 'another'", "ALTER ROLE %s PASSWORD 'settle'"},
		"a valid one":     {"ALTER ROLE %s VALID UNTIL '2020-01-01'", "ALTER ROLE %s VALID UNTIL 'infinity'"},
		"its login":       {"ALTER ROLE %s NOLOGIN", "ALTER ROLE %s LOGIN"},
		"its connections": {"ALTER ROLE %s CONNECTION LIMIT 0", "ALTER ROLE %s CONNECTION LIMIT -1"},
		"its schema":      {"REVOKE USAGE ON SCHEMA %[1]s FROM %[1]s", "GRANT USAGE ON SCHEMA %[1]s TO %[1]s"},
		"a right":         {"REVOKE DELETE ON jobs FROM %s", "GRANT DELETE ON jobs TO %s"},
		"its writes":      {"ALTER ROLE %s SET default_transaction_read_only = on", "ALTER ROLE %s RESET default_transaction_read_only"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			role := h.schema
			theirs := openURL(t, h.role(t, db, ""), Options{}).Queue(sqltest.In(q.Table(), shortLease))
			change := func(text string) func() {
				return func() {
					sqltest.Exec(t, &db.db, fmt.Sprintf(text, role))
					sqltest.Exec(t, &db.db, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1::text", role)
				}
			}
			sqltest.RecoversAfterRevoke(t, &db.db, q, theirs, change(c.take), change(c.give))
		})
	}
}

func TestConsumer_KeepsInFlightWorkWhileClaimsFail(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	rights := [2]string{"REVOKE ALL ON jobs FROM %s", "GRANT ALL ON jobs TO %s"}
	for name, c := range map[string]struct {
		form       sqlq.Form
		take, give string
	}{
		"rights, lease":         {sqlq.Lease{}, rights[0], rights[1]},
		"rights, row lock":      {sqlq.RowLock{}, rights[0], rights[1]},
		"rights, advisory lock": {sqlq.AdvisoryLock{Key: "outlives-{id}"}, rights[0], rights[1]},
		"the table":             {sqlq.Lease{}, "ALTER TABLE jobs RENAME TO jobs_old", "ALTER TABLE jobs_old RENAME TO jobs"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			theirs := openURL(t, h.role(t, db, ""), Options{}).Queue(sqltest.In(q.Table(), c.form))
			change := func(text string) func() {
				return func() { sqltest.Exec(t, &db.db, strings.ReplaceAll(text, "%s", h.schema)) }
			}
			sqltest.KeepsInFlightWork(t, &db.db, q, theirs.Queue, change(c.take), change(c.give))
		})
	}
}

// limited returns a queue whose role has a connection limit of most, where -1 means no limit.
// Calling limit changes it and terminates the role's connections.
func limited(t *testing.T, f sqlq.Form, most int) (db *DB, q *Queue, limit func(int)) {
	t.Helper()
	h := newHome(t, services.Postgres)
	db = h.open(t, Options{})
	q = newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), f))
	theirs := openURL(t, h.role(t, db, fmt.Sprint("CONNECTION LIMIT ", most)), Options{Poll: 100 * time.Millisecond}).Queue(q.Table())
	return db, theirs, func(most int) {
		sqltest.Exec(t, &db.db, fmt.Sprintf("ALTER ROLE %s CONNECTION LIMIT %d", h.schema, most))
		sqltest.Exec(t, &db.db, "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = $1::text", h.schema)
	}
}

func TestConnectionLimit_IsReportedInStatus(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	_, q, limit := limited(t, sqlq.Lease{}, -1)
	var sub *settle.Subscription
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		sub = rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{})
	})
	is := func(want settle.State) func() bool { return func() bool { return sub.Status().State == want } }
	require.Eventually(t, is(settle.StateOpen), sqltest.Deadline, 10*time.Millisecond)
	limit(0)
	require.Eventually(t, is(settle.StateRefused), sqltest.Deadline, 10*time.Millisecond)
	assert.ErrorContains(t, sub.Status().Err, "CONNECTION LIMIT")
	limit(-1)
	require.Eventually(t, is(settle.StateOpen), sqltest.Deadline, 10*time.Millisecond)
	require.NoError(t, stop())
}

func TestConnectionLimit_BelowWorkersOnlyReducesConcurrency(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, form := range map[string]sqlq.Form{"lease": sqlq.Lease{}, "row lock": sqlq.RowLock{}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, q, _ := limited(t, form, 4)
			sqltest.WorksWithConnectionLimit(t, &db.db, db.Queue(q.Table()), q.Queue, 4)
		})
	}
}

// The limit does not count as a rejection of the ack, which is retried even during shutdown.
func TestConnectionLimit_AckIsRetried(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db, q, limit := limited(t, sqlq.Lease{}, -1)
	begun := make(chan struct{}, 2)
	end := make(chan struct{})
	var failed atomic.Int64
	var sub *settle.Subscription
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Observer = sqltest.Notices(func(n settle.Notice) {
			if n.Kind == settle.NoticeSettleFailed || n.Kind == settle.NoticeRefused {
				failed.Add(1)
			}
		})
		sub = rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
			begun <- struct{}{}
			<-end
			return settle.Ack()
		}, settle.Options{})
	})
	sqltest.Publish(t, db.Queue(q.Table()), "a")
	<-begun
	limit(0)
	close(end)
	fails := func(times int64) {
		t.Helper()
		times += failed.Load()
		require.Eventually(t, func() bool { return failed.Load() >= times }, deadline, time.Millisecond)
	}
	fails(1)
	require.Eventually(t, func() bool { return sub.Status().State == settle.StateRefused }, deadline, time.Millisecond)
	assert.ErrorContains(t, sub.Status().Err, "CONNECTION LIMIT")
	ended := make(chan error, 1)
	go func() { ended <- stop() }()
	fails(1)
	limit(-1)
	require.NoError(t, <-ended)
	assert.Zero(t, sqltest.One[int](t, &db.db, sqltest.Queued), "it was acknowledged")
}

// The work that handlers have already finished must still count.
func TestConsumer_StopsClaimingWithoutAckPrivilege(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, form := range map[string]sqlq.Form{"lease": sqlq.Lease{For: time.Hour}, "row lock": sqlq.RowLock{}, "advisory lock": sqlq.AdvisoryLock{}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			role := h.schema
			theirs := openURL(t, h.role(t, db, ""), Options{}).Queue(sqltest.In(q.Table(), form))
			sqltest.StopsClaimingWhenAcksFail(t, &db.db, q, theirs.Queue,
				func() { sqltest.Exec(t, &db.db, "REVOKE DELETE ON jobs FROM "+role) }, func() { sqltest.Exec(t, &db.db, "GRANT DELETE ON jobs TO "+role) })
		})
	}
}

// Row level security silently hides the rows of a running consumer. The consumer reports that, and
// resumes when the rows are visible again.
func TestRowLevelSecurity_EnabledAtRuntime(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	const on, off = "ALTER TABLE jobs ENABLE ROW LEVEL SECURITY", "ALTER TABLE jobs DISABLE ROW LEVEL SECURITY"
	open := func(t *testing.T, change func(*sqlq.Table)) (db *DB, q, theirs *Queue) {
		t.Parallel()
		h := newHome(t, services.Postgres)
		db = h.open(t, Options{})
		table := sqlq.Standard("jobs", "main")
		change(&table)
		q = newQueue(t, db, table)
		return db, q, openURL(t, h.role(t, db, ""), Options{Poll: 10 * time.Millisecond}).Queue(table)
	}
	t.Run("while there is nothing to do", func(t *testing.T) {
		db, q, theirs := open(t, func(*sqlq.Table) {})
		sqltest.RecoversAfterRevoke(t, &db.db, q, theirs, func() { sqltest.Exec(t, &db.db, on) }, func() { sqltest.Exec(t, &db.db, off) })
	})
	t.Run("in a table of one queue", func(t *testing.T) {
		db, _, theirs := open(t, func(t *sqlq.Table) {
			t.Group = ""
			t.GroupValue = ""
		})
		lost := make(chan error, 10)
		c := sqltest.Open(t, theirs, settle.Registration{Notify: func(n settle.Notice) {
			if n.Kind == settle.NoticeLost {
				lost <- n.Err
			}
		}})
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_, _ = c.Receive(t.Context(), make([]*settle.Delivery, 1))
		}()
		sqltest.Exec(t, &db.db, on)
		select {
		case err := <-lost:
			require.ErrorContains(t, err, "row level security")
		case <-time.After(deadline):
			require.Fail(t, "the hidden rows were not reported")
		}
		require.NoError(t, c.Stop(t.Context()))
		<-ended
	})
	for _, form := range []sqlq.Form{sqlq.Lease{For: time.Minute}, sqlq.AdvisoryLock{}} { // row locks would block the ALTER TABLE
		t.Run(fmt.Sprintf("while there is work, %T", form), func(t *testing.T) {
			db, q, theirs := open(t, func(t *sqlq.Table) { *t = sqltest.In(*t, form) })
			sqltest.Publish(t, q, "a")
			c := sqltest.Open(t, theirs, settle.Registration{})
			d := sqltest.Receive(t, c, 1)[0]
			sqltest.Exec(t, &db.db, on)
			err := sqltest.Settle(c, d, ack)
			require.Error(t, err)
			require.NotErrorIs(t, err, settle.ErrCancelled, "the message is there")
			sqltest.Exec(t, &db.db, off)
			if !sqltest.Leased(q.Table()) { // the failed settlement released the lock
				d = sqltest.Receive(t, c, 1)[0]
			}
			require.NoError(t, sqltest.Settle(c, d, ack))
			require.Zero(t, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
		})
	}
}

// A trigger writes to an archive table that is missing. This stops the consumer like a missing
// privilege, although an ack that matches no row succeeds.
func TestConsumer_StopsClaimingWhenTriggerRejectsEveryAck(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t)                                                                                        // the fault may end between a group and its parts
	for name, form := range map[string]sqlq.Form{"row lock": sqlq.RowLock{}, "advisory lock": sqlq.AdvisoryLock{}} { // with a lease, no handler would run again
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := fresh(t, Options{})
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), form))
			sqltest.Exec(t, &db.db, "CREATE TABLE archive (LIKE jobs)")
			sqltest.Exec(t, &db.db, "CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO archive SELECT OLD.*; RETURN NULL; END $$")
			sqltest.Exec(t, &db.db, "CREATE TRIGGER keep AFTER DELETE ON jobs FOR EACH ROW EXECUTE FUNCTION keep()")
			sqltest.StopsClaimingWhenAcksFail(t, &db.db, q, q.Queue,
				func() { sqltest.Exec(t, &db.db, "ALTER TABLE archive RENAME TO elsewhere") }, func() { sqltest.Exec(t, &db.db, "ALTER TABLE elsewhere RENAME TO archive") })
		})
	}
}

// The change breaks pending acks and all claims until the consumer reads the table layout again.
func TestConsumer_ReloadsLayoutWhenIDTypeChanges(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), shortLease))
	begun := make(chan struct{}, 10)
	end := make(chan struct{})
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
			begun <- struct{}{}
			<-end
			return settle.Ack()
		}, settle.Options{Rate: settle.Rate{PerSecond: 2}}) // so that no claim runs before the ack
	})
	sqltest.Publish(t, q, "a")
	<-begun
	sqltest.Exec(t, &db.db, "ALTER TABLE jobs ALTER id DROP IDENTITY; ALTER TABLE jobs ALTER id TYPE text, ALTER id SET DEFAULT gen_random_uuid()::text")
	close(end)
	sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
	require.NoError(t, stop())
}

// The recovery is reported even if no message arrives.
func TestStatus_ReportsOutageAndRecovery(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	theirs, line := viaProxy(t, db, q)
	var rt *settle.Runtime
	stop := sqltest.Serve(t, func(r *settle.Runtime) {
		rt = r
		rt.Handle(theirs, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 4})
	})
	comes := func(state settle.State) {
		t.Helper()
		require.Eventually(t, func() bool { return rt.Status()[0].State == state }, deadline, 10*time.Millisecond, state.String())
	}
	comes(settle.StateOpen)
	line.Refuse()
	line.Sever()
	comes(settle.StateLost)
	require.Error(t, rt.Status()[0].Err)
	line.Restore()
	comes(settle.StateOpen)
	require.NoError(t, stop())
}

func TestDeadTable_MissingTableBlocksOnlyDeadLetters(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	for _, form := range forms() {
		t.Run(fmt.Sprintf("%T", form), func(t *testing.T) {
			t.Parallel()
			db := fresh(t, Options{})
			for _, name := range []string{"jobs", "dead"} {
				sqltest.Exec(t, &db.db, "CREATE TABLE "+name+" "+fmt.Sprintf(deadDDL, "bigint GENERATED BY DEFAULT AS IDENTITY")+")")
			}
			q := db.Queue(plainTable(form))
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					if string(d.Body) == "bad" {
						return settle.DeadLetter(nil)
					}
					return settle.Ack()
				}, settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: "dead"})
			})
			sqltest.Publish(t, q, "bad")
			sqltest.Eventually(t, &db.db, 1, "SELECT count(*) FROM dead")
			sqltest.Exec(t, &db.db, "ALTER TABLE dead RENAME TO gone")
			for range 10 {
				sqltest.Publish(t, q, "bad", "good", "good")
			}
			sqltest.Eventually(t, &db.db, 0, "SELECT count(*) FROM jobs WHERE payload = 'good'")
			sqltest.Exec(t, &db.db, "ALTER TABLE gone RENAME TO dead")
			sqltest.Eventually(t, &db.db, 11, "SELECT count(*) FROM dead")
			require.NoError(t, stop())
		})
	}
}
