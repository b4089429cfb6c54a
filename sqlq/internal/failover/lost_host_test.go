package failover

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// host is a process with its own connections, its own queue and one waiting job.
type host struct {
	client
	line *faults.Line
	q    *engine.Queue
	id   string // of the job
}

func (s *site) newHost(t *testing.T, queue string) *host {
	own := *s
	dsn := s.line.URL()
	if s.server.isPostgres() { // the proxy must see the text of each statement
		dsn += "&default_query_exec_mode=cache_describe"
	}
	own.line = faults.Proxy(t, dsn)
	h := &host{client: own.connect(t), line: own.line}
	h.q = engine.NewQueue(h.Database(), sqlq.Jobs("jobs", queue))
	receipts, err := h.q.Enqueue(t.Context(), message("", 1))
	require.NoError(t, err)
	h.id = receipts[0].ID
	return h
}

func (h *host) newBatch(t *testing.T) *batch.Batch {
	b, err := batch.New(h.q, batch.Options{}).Create(t.Context())
	require.NoError(t, err)
	require.NoError(t, b.Publish(t.Context(), message("", 2)))
	return b
}

// operation prepares a host, and returns the call during which that host is lost.
type operation func(t *testing.T, h *host) func(context.Context) error

var operations = map[string]operation{
	"publish": func(_ *testing.T, h *host) func(context.Context) error {
		return func(ctx context.Context) error { return h.q.Publish(ctx, message("", 2)) }
	},
	"claim": func(t *testing.T, h *host) func(context.Context) error {
		c := sqltest.Open(t, h.q, settle.Registration{})
		return func(ctx context.Context) error {
			_, err := c.Receive(ctx, make([]*settle.Delivery, 1))
			return err
		}
	},
	"ack": func(t *testing.T, h *host) func(context.Context) error {
		c := sqltest.Open(t, h.q, settle.Registration{})
		ack := []settle.Settlement{{Delivery: sqltest.Receive(t, c, 1)[0], Verdict: settle.Verdict{Action: settle.ActionAck}}}
		return func(ctx context.Context) error {
			c.Settle(ctx, ack)
			return ack[0].Err
		}
	},
	"cancel": func(_ *testing.T, h *host) func(context.Context) error {
		return func(ctx context.Context) error { return h.q.Cancel(ctx, h.id) }
	},
	"reschedule": func(_ *testing.T, h *host) func(context.Context) error {
		return func(ctx context.Context) error { return h.q.Reschedule(ctx, h.id, time.Hour) }
	},
	"redrive": func(t *testing.T, h *host) func(context.Context) error {
		require.NoError(t, h.q.Publish(t.Context(), message("dead", 3)))
		return func(ctx context.Context) error {
			return h.q.DeadLetters("dead").Walk(ctx, deadletter.Query{}, func(*deadletter.Letter) deadletter.Action { return deadletter.ActionRedrive })
		}
	},
	"add to a batch": func(t *testing.T, h *host) func(context.Context) error {
		b := h.newBatch(t)
		return func(ctx context.Context) error { return b.Publish(ctx, message("", 3)) }
	},
	"close a batch":  func(t *testing.T, h *host) func(context.Context) error { return h.newBatch(t).Close },
	"cancel a batch": func(t *testing.T, h *host) func(context.Context) error { return h.newBatch(t).Cancel },
	"pause": func(_ *testing.T, h *host) func(context.Context) error {
		return func(ctx context.Context) error {
			return control.New(h, control.Options{Logger: sqltest.Quiet}).Pause(ctx, "jobs/pause")
		}
	},
	"outbox": func(_ *testing.T, h *host) func(context.Context) error {
		return func(ctx context.Context) error { return newOutbox(h).Publisher().Publish(ctx, message("out", 1)) }
	},
	"schedule": func(_ *testing.T, h *host) func(context.Context) error { return newTicker(h, h.q).Run },
}

func newTicker(c client, to schedule.Target) *schedule.Scheduler {
	return &schedule.Scheduler{DB: c, Logger: sqltest.Quiet, Entries: []schedule.Entry{{
		Name: "tick", When: schedule.Every(time.Second), To: to,
		Message: func(at time.Time) settle.Message { return message("", at.Unix()) },
	}}}
}

// openTransactions returns the ids of the site's sessions that are in a transaction.
func (s *site) openTransactions(t require.TestingT) (ids []int64) {
	query := "SELECT p.ID FROM information_schema.INNODB_TRX AS x JOIN information_schema.PROCESSLIST AS p ON p.ID = x.trx_mysql_thread_id WHERE p.USER = 'NAME'"
	if s.server.isPostgres() {
		query = "SELECT pid FROM pg_stat_activity WHERE usename = 'NAME' AND xact_start IS NOT NULL"
	}
	rows, err := s.admin.Query(strings.ReplaceAll(query, "NAME", s.name))
	require.NoError(t, err)
	defer rows.Close()
	for rows.Next() {
		var id int64
		require.NoError(t, rows.Scan(&id))
		ids = append(ids, id)
	}
	require.NoError(t, rows.Err())
	return ids
}

func TestLostHost_LeavesNoTransactionOpen(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachPool(t, func(t *testing.T, s *site) {
		first := s.connect(t)
		q := sqltest.Create(t, first.Database(), sqlq.Jobs("jobs", "any"))
		require.NoError(t, batch.New(q, batch.Options{}).CreateTable(t.Context()))
		require.NoError(t, control.New(first, control.Options{}).CreateTable(t.Context()))
		require.NoError(t, newOutbox(first).CreateTable(t.Context()))
		require.NoError(t, newTicker(first, q).CreateTable(t.Context()))

		ctx, cancel := context.WithCancel(t.Context())
		var calls sync.WaitGroup
		defer calls.Wait()
		defer cancel()
		for name, prepare := range operations {
			h := s.newHost(t, name)
			call := prepare(t, h)
			h.line.VanishAfter(`(?s)\b(UPDATE|INSERT|DELETE)\b`)
			defer h.line.Sever()
			defer h.line.Restore()
			calls.Go(func() { _ = call(ctx) })
			require.Eventually(t, h.line.Vanished, services.Patience(time.Minute), 10*time.Millisecond, name)
		}
		// InnoDB refreshes its list of transactions only if nobody has read it for 0.1 s.
		time.Sleep(time.Second)
		t.Logf("%d transactions are open", len(s.openTransactions(t)))
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			assert.Empty(c, s.openTransactions(c))
		}, services.Patience(time.Minute), time.Second)
	})
}
