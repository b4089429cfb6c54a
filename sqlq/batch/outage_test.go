package batch

import (
	"context"
	"io"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// inHandler calls work with the context of a handler, on the test's goroutine.
func (f *fixture) inHandler(work func(context.Context)) {
	contexts := make(chan context.Context, 1)
	returned := make(chan struct{})
	defer close(returned)
	require.NoError(f.t, f.queue("caller").Publish(f.t.Context(), settle.Message{}))
	f.consume(f.queue("caller"), func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
		contexts <- ctx
		<-returned
		return settle.Ack()
	})
	f.await("the handler", func() bool { return len(contexts) > 0 })
	work(<-contexts)
}

// recovering ends an outage once a few queries have failed.
type recovering struct {
	engine.DB
	line     *faults.Line
	failures atomic.Int64
}

func (db *recovering) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	rows, err := db.DB.Query(ctx, text, args...)
	if err != nil && db.failures.Add(1)%2 == 0 {
		db.line.Restore()
	}
	return rows, err
}

func TestBatch_HandlerWaitsOutAnOutage(t *testing.T) {
	eachServer(t, func(t *testing.T, f *fixture) {
		line := faults.Proxy(t, f.url)
		db, err := openDatabase(f.kind, line.URL())
		require.NoError(t, err)
		defer db.close()
		db.DB = &recovering{DB: db.DB, line: line}
		var log strings.Builder
		batches := New(engine.NewQueue(db.Database, f.Table()), Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		interrupt := func() {
			line.Refuse()
			line.Sever()
		}
		f.inHandler(func(ctx context.Context) {
			interrupt()
			b, err := batches.Create(ctx)
			require.NoError(t, err)
			interrupt()
			require.NoError(t, b.Publish(ctx, settle.Message{}))
			interrupt()
			require.NoError(t, b.Close(ctx))
			interrupt()
			require.NoError(t, b.Cancel(ctx))
			interrupt()
			st, err := b.Status(ctx)
			require.NoError(t, err)
			assert.Equal(t, Counts{Total: 1, Cancelled: 1}, st.Counts)
			assert.Regexp(t, "(?s)batch: database unavailable.*batch: database recovered", log.String())

			assert.ErrorIs(t, b.Publish(ctx, settle.Message{}), ErrCancelled)
			interrupt()
			assert.Error(t, b.Close(t.Context()), "other callers do not wait")
		})
	})
}

// lossy loses the reply to a commit for each value in commits. If the value is false, it loses the
// commit too.
type lossy struct {
	engine.DB
	commits chan bool
}

type lossyConn struct {
	engine.Conn
	commits chan bool
}

type lossyTx struct {
	engine.Tx
	commits chan bool
}

func (db lossy) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := db.DB.Conn(ctx)
	return lossyConn{conn, db.commits}, err
}

func (c lossyConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	tx, err := c.Conn.Begin(ctx, first...)
	return lossyTx{tx, c.commits}, err
}

func (tx lossyTx) Commit(ctx context.Context, last, after []engine.Step) error {
	switch {
	case len(tx.commits) == 0:
		return tx.Tx.Commit(ctx, last, after)
	case <-tx.commits:
		_ = tx.Tx.Commit(ctx, last, after)
	default:
		_ = tx.Rollback(ctx)
	}
	return driver.Unsure(io.ErrUnexpectedEOF)
}

func TestBatch_LostCommitReplyAddsNothingTwice(t *testing.T) {
	eachServer(t, func(t *testing.T, f *fixture) {
		db, err := openDatabase(f.kind, f.url)
		require.NoError(t, err)
		defer db.close()
		commits := make(chan bool, 1)
		db.Durable = lossy{db.Durable, commits}
		batches := New(engine.NewQueue(db.Database, f.Table()), Options{})
		f.inHandler(func(ctx context.Context) {
			for _, arrives := range []bool{true, false} {
				commits <- arrives
				b, err := batches.Create(ctx)
				require.NoError(t, err)
				for _, options := range [][]job.Option{nil, {job.Unique(b.ID()), job.ReportDuplicate()}} {
					commits <- arrives
					id, err := member.Enqueue(ctx, b, "", options...)
					require.NoError(t, err)
					_, err = f.jobs.Get(ctx, id)
					assert.NoError(t, err)
				}
				assert.Equal(t, Counts{Total: 2, Pending: 2}, f.status(b).Counts)

				commits <- arrives
				assert.ErrorIs(t, b.Publish(t.Context(), settle.Message{}), settle.ErrUnconfirmed)
			}
		})
	})
}
