package sqlite

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestConsumer_DeliversARowWithTextTimes(t *testing.T) {
	t.Parallel()
	fifo := sqlq.Standard("jobs", "main")
	fifo.FIFO = true
	for name, table := range map[string]sqlq.Table{"standard": sqlq.Standard("jobs", "main"), "jobs": sqlq.Jobs("jobs", "main"), "fifo": fifo, "advisory": advisory("{id}")} {
		for column, value := range map[string]string{"retry_after": "CURRENT_TIMESTAMP", "created_at": "CURRENT_TIMESTAMP", "expires_at": "datetime('now', '+1 day')"} {
			t.Run(name+" "+column, func(t *testing.T) {
				t.Parallel()
				db := openFile(t, Options{Poll: 10 * time.Millisecond})
				q := newQueue(t, db, table)
				c := sqltest.Open(t, q, settle.Registration{})
				sqltest.RequireNoDelivery(t, c, "the queue is empty")
				sqltest.Exec(t, &db.db, fmt.Sprintf("INSERT INTO jobs (queue, payload, %s) VALUES ('main', 'a', %s)", column, value))
				assert.Equal(t, []string{"a"}, sqltest.Drain(t, c, 1))
			})
		}
	}
}

func TestConsumer_KeepsTheDelayOfATextTime(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{Poll: 10 * time.Millisecond})
	q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
	sqltest.Exec(t, &db.db, `INSERT INTO jobs (queue, payload, priority, retry_after) VALUES
		('main', 'later', 1, '2100-01-01T02:00:00.250+02:00'), ('main', 'due', 0, CURRENT_TIMESTAMP)`)
	assert.Equal(t, []string{"due"}, sqltest.Drain(t, sqltest.Open(t, q, settle.Registration{}), 1))
	want := time.Date(2100, 1, 1, 0, 0, 0, 250e6, time.UTC).UnixMicro()
	assert.Equal(t, want, sqltest.One[int64](t, &db.db, "SELECT retry_after FROM jobs WHERE payload = 'later'"))
}

func TestConsumer_ReportsTextThatIsNoTime(t *testing.T) {
	t.Parallel()
	db := openFile(t, Options{Poll: 10 * time.Millisecond})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	reported := make(chan error, 8)
	c := sqltest.Open(t, q, settle.Registration{Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeWeakened {
			reported <- n.Err
		}
	}})
	sqltest.Exec(t, &db.db, "INSERT INTO jobs (id, queue, payload, retry_after) VALUES (7, 'main', 'a', 'tomorrow'), (8, 'main', 'b', CURRENT_TIMESTAMP)")
	assert.Equal(t, []string{"b"}, sqltest.Drain(t, c, 1))
	require.Len(t, reported, 1)
	assert.ErrorContains(t, <-reported, `column "retry_after" of row 7`)
}
