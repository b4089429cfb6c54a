package integration_test

import (
	"bytes"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// backdate sets a time column of every row to three hours ago.
func backdate(t *testing.T, db *engine.Database, table, column string) {
	t.Helper()
	text, args, err := schema.Bind(db.Dialect, fmt.Sprintf("UPDATE %s SET %s = %s", table, column, db.Dialect.Later(schema.Column{Digits: 6}, "-10800000000")),
		schema.Args{"now": time.Now().UnixMicro()})
	require.NoError(t, err)
	sqltest.Exec(t, db, text, args...)
}

// deadLetterBatches dead-letters the queue's messages in batches of the given sizes.
func deadLetterBatches(t *testing.T, q *engine.Queue, dead string, sizes ...int) {
	t.Helper()
	c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: dead, Batch: 2})
	for _, n := range sizes {
		ds := sqltest.Receive(t, c, n)
		require.Len(t, ds, n)
		for _, err := range sqltest.SettleAll(c, sqltest.DeadLetter, ds...) {
			require.NoError(t, err)
		}
	}
}

func list(t *testing.T, dead deadletter.Queue, query deadletter.Query) []*deadletter.Letter {
	t.Helper()
	letters, _, err := deadletter.List(t.Context(), dead, query)
	require.NoError(t, err)
	return letters
}

func TestDeadLetters_RecordTheTimeOfDeadLettering(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		sqltest.Create(t, db, sqlq.Standard("jobs_dead", "any"))
		for i, form := range []sqlq.Form{sqlq.Lease{}, sqlq.AdvisoryLock{Key: "dead-letter-time-{id}"}, sqlq.RowLock{}} {
			if reason, _ := db.Dialect.Refuses(form); reason != "" {
				continue
			}
			for j, name := range []string{fmt.Sprint(i, ".dead"), "table:jobs_dead"} {
				table := sqlq.Standard("jobs", fmt.Sprint("main", i, j))
				table.Form = form
				q := sqltest.Create(t, db, table)
				sqltest.Publish(t, q, "a", "b", "c")
				backdate(t, db, "jobs", "retry_after")
				deadLetterBatches(t, q, name, 1, 2)

				recently := time.Now().Add(-10 * time.Minute)
				letters := list(t, q.DeadLetters(name), deadletter.Query{Filter: deadletter.Filter{Since: recently}})
				require.Len(t, letters, 3, "%T, %s", form, name)
				assert.WithinDuration(t, time.Now(), letters[0].At, 10*time.Minute)
				old, err := deadletter.Delete(t.Context(), q.DeadLetters(name), deadletter.Filter{Until: recently}, deadletter.Options{})
				require.NoError(t, err)
				assert.Zero(t, old.Done, "%T, %s", form, name)
			}
		}
	})
}

func TestDeadLetters_HaveNoTimeIfNoneWasRecorded(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*sqlq.Table){
		"no RetryAfter column": func(table *sqlq.Table) { table.RetryAfter = "" },
		"custom statement": func(table *sqlq.Table) {
			table.Statements.DeadLetter = []string{"UPDATE jobs SET queue = :dead, locked_until = NULL WHERE id = :id AND attempt = :attempt AND locked_until = :token"}
		},
	} {
		db := open(t, sqltest.SQLite)
		table := sqlq.Standard("jobs", "main")
		change(&table)
		q := sqltest.Create(t, db, table)
		sqltest.Publish(t, q, "a")
		backdate(t, db, "jobs", "created_at")
		deadLetterBatches(t, q, "main.dead", 1)
		letters := list(t, q.DeadLetters("main.dead"), deadletter.Query{})
		require.Len(t, letters, 1, name)
		assert.Zero(t, letters[0].At, name)
	}
}

// meteredDB counts the bytes that queries return.
type meteredDB struct {
	engine.DB
	bytes *atomic.Int64
}

func (m meteredDB) Query(ctx context.Context, sql string, args ...any) (engine.Rows, error) {
	rows, err := m.DB.Query(ctx, sql, args...)
	if !strings.Contains(sql, "payload") {
		return rows, err
	}
	return meteredRows{rows, m.bytes}, err
}

type meteredRows struct {
	engine.Rows
	bytes *atomic.Int64
}

func (m meteredRows) Scan(dest ...any) error {
	err := m.Rows.Scan(dest...)
	for _, d := range dest {
		if b, ok := d.(*[]byte); ok {
			m.bytes.Add(int64(len(*b)))
		}
	}
	return err
}

func TestDeadLetters_ReadOnlyTheBodiesThatAreNeeded(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		body := bytes.Repeat([]byte("\x00\xffbody.."), 1<<17)
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		for range 3 {
			require.NoError(t, q.Publish(t.Context(), settle.Message{To: "main.dead", Body: body}))
		}
		var read atomic.Int64
		db.DB = meteredDB{db.DB, &read}
		dead := q.DeadLetters("main.dead")
		for _, preview := range []int{100, 200_000} {
			letters := list(t, dead, deadletter.Query{Preview: preview})
			require.Len(t, letters, 3)
			assert.True(t, bytes.Equal(body[:preview], letters[2].Message.Body))
			assert.Equal(t, len(body), letters[2].Size)
			assert.LessOrEqual(t, read.Swap(0), int64(6*preview))
		}
		require.NoError(t, dead.Walk(t.Context(), deadletter.Query{}, func(l *deadletter.Letter) deadletter.Action {
			assert.True(t, bytes.Equal(body, l.Message.Body))
			assert.Less(t, read.Swap(0), int64(2*len(body)), "large bodies are read one at a time")
			return deadletter.ActionKeep
		}))
		result, err := deadletter.Redrive(t.Context(), dead, deadletter.Filter{}, deadletter.Options{})
		require.NoError(t, err)
		assert.Equal(t, 3, result.Done)
		assert.Less(t, read.Load(), int64(100))
		assert.Equal(t, 3*len(body), sqltest.One[int](t, db, "SELECT sum(length(payload)) FROM jobs WHERE queue = 'main'"))
	})
}

func TestDeadLetters_RejectALiveQueue(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		queue := func(group string) *engine.Queue {
			q := sqltest.Create(t, db, sqlq.Standard("jobs", group))
			sqltest.Publish(t, q, "a")
			return q
		}
		q := queue("main")
		deadLetterBatches(t, q, "failed", 1)
		queue("new")
		sqltest.Receive(t, sqltest.Open(t, queue("running"), settle.Registration{}), 1)
		c := sqltest.Open(t, queue("retrying"), settle.Registration{})
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], sqltest.RetryAfter(time.Hour)))
		deadLetterBatches(t, queue("drained"), "drained.dead", 1)
		sqltest.Publish(t, sqltest.Create(t, db, sqlq.Standard("other", "main")), "a")

		for _, name := range []string{"main", "table:jobs", "new", "running", "retrying", "drained", "table:other"} {
			_, err := deadletter.Delete(t.Context(), q.DeadLetters(name), deadletter.Filter{}, deadletter.Options{})
			var live *deadletter.LiveQueueError
			assert.ErrorAs(t, err, &live, name)
		}
		assert.Equal(t, 5, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"))
		assert.Len(t, list(t, q.DeadLetters("failed"), deadletter.Query{}), 1)
		assert.Len(t, list(t, q.DeadLetters("new"), deadletter.Query{Filter: deadletter.Filter{AllowLive: true}}), 1)
	})
}
