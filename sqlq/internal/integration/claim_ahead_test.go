package integration_test

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestClaimAhead_LeasesWaitingRowsAndReleasesThem(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		table := sqlq.Standard("jobs", "main")
		table.ClaimAhead = 3
		q := sqltest.Create(t, db, table)
		sqltest.Publish(t, q, "a", "b", "c", "d", "e", "f", "g", "h")
		finish := make(chan struct{})
		var sub *settle.Subscription
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			sub = rt.Handle(q, func(context.Context, *settle.Delivery) settle.Outcome {
				<-finish
				return settle.Ack()
			}, settle.Options{Workers: 2})
		})
		const leased = "SELECT count(*) FROM jobs WHERE locked_until IS NOT NULL"
		sqltest.Eventually(t, db, 5, leased)
		paused := make(chan error, 1)
		go func() { paused <- sub.Pause(t.Context()) }()
		require.Eventually(t, func() bool { return sqltest.One[int](t, db, leased) <= 2 }, sqltest.Deadline, 20*time.Millisecond, "waiting rows are released while handlers run")
		close(finish)
		require.NoError(t, <-paused)
		require.NoError(t, stop())
		assert.Zero(t, sqltest.One[int](t, db, leased+" OR attempt > 1"))
		assert.GreaterOrEqual(t, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"), 6)
	})
}

func TestClaimAhead_RejectsUnsupportedSettings(t *testing.T) {
	t.Parallel()
	db := open(t, sqltest.SQLite)
	sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
	queue := func(ahead int, f sqlq.Form) *engine.Queue {
		table := sqltest.In(sqlq.Standard("jobs", "main"), f)
		table.ClaimAhead = ahead
		return engine.NewQueue(db, table)
	}
	inTx, _ := engine.Transactional[*sql.Tx](queue(1, sqlq.Lease{}), engine.TxRules{}, nil, nil)
	for reason, source := range map[string]settle.Source{
		"negative": queue(-1, sqlq.Lease{}), "Lease form": queue(1, sqlq.AdvisoryLock{}), "prefetch of 8": queue(5, sqlq.Lease{}), "only writer": inTx,
	} {
		err := sqltest.OpenError(t, source, settle.Registration{Workers: 4, Prefetch: 8})
		assert.Equal(t, "ClaimAhead", err.Setting)
		assert.ErrorContains(t, err, reason)
	}
}

// The claims are sized for small bodies when the large ones begin.
func TestPrefetch_LargeBodiesAfterSmallOnesDoNotFillTheHeap(t *testing.T) {
	t.Parallel()
	const small, large, workers = 3000, 40, 2
	db := open(t, sqltest.Postgres)
	q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
	const insert = "INSERT INTO jobs (queue, payload) SELECT 'main', repeat('x', %d)::bytea FROM generate_series(1, %d)"
	sqltest.Exec(t, db, fmt.Sprintf(insert, 1, small))
	sqltest.Exec(t, db, fmt.Sprintf(insert, 1<<20, large))
	db.DB = scanCounter{db.DB, func(bytes int) {
		assert.Less(t, bytes, large/2<<20, "a claim that is rolled back must not read all rows")
	}}
	sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if len(d.Body) > 1 { // acks that are under way count too, so it counts the rows behind this one
				behind := sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE locked_until IS NOT NULL AND length(payload) > 1 AND id > "+d.ID)
				assert.LessOrEqual(t, behind, large/2)
			}
			return settle.Ack()
		}, settle.Options{Workers: workers, MaxCrashes: 3, DeadLetter: "main.dead"})
	})
	sqltest.Eventually(t, db, 0, "SELECT count(*) FROM jobs")
}

// scanCounter reports how many bytes each first step of a transaction has scanned.
type scanCounter struct {
	engine.DB
	report func(bytes int)
}

func (c scanCounter) Conn(ctx context.Context) (engine.Conn, error) {
	conn, err := c.DB.Conn(ctx)
	if err != nil {
		return nil, err
	}
	return scanCountingConn{conn, c.report}, nil
}

type scanCountingConn struct {
	engine.Conn
	report func(bytes int)
}

func (c scanCountingConn) Begin(ctx context.Context, first ...engine.Step) (engine.Tx, error) {
	first = slices.Clone(first)
	for i, step := range first {
		if step.Rows != nil {
			first[i].Rows = func(rows engine.Rows) error {
				counted := &scanCountingRows{Rows: rows}
				defer func() { c.report(counted.bytes) }()
				return step.Rows(counted)
			}
		}
	}
	return c.Conn.Begin(ctx, first...)
}

type scanCountingRows struct {
	engine.Rows
	bytes int
}

func (r *scanCountingRows) Scan(dest ...any) error {
	err := r.Rows.Scan(dest...)
	for _, d := range dest {
		if b, ok := d.(*[]byte); ok {
			r.bytes += len(*b)
		}
	}
	return err
}
