package postgres

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// logBuffer is a log that is safe to read while it is written.
type logBuffer struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (l *logBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

// count returns how often text occurs in the log.
func (l *logBuffer) count(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), text)
}

func (l *logBuffer) waitFor(t *testing.T, text string) {
	t.Helper()
	require.Eventually(t, func() bool { return l.count(text) > 0 }, deadline, 10*time.Millisecond, text)
}

// Receiving and lease renewal each log one failure and one recovery, even if no new message arrives
// after the outage.
func TestOutage_IsLoggedOnce(t *testing.T) {
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), shortLease))
		line := new(sqltest.ClockLine)
		config := db.pool.Config()
		line.Carry(config)
		theirs := wrapConfig(t, config, Options{}).Queue(q.Table())
		sqltest.FailOnFallback(t, theirs.Database())
		log := new(logBuffer)
		begun := make(chan struct{}, 10)
		end := make(chan struct{})
		stop := sqltest.Serve(t, func(rt *settle.Runtime) {
			rt.Logger = slog.New(slog.NewTextHandler(log, nil))
			rt.Handle(theirs, func(context.Context, *settle.Delivery) settle.Outcome {
				begun <- struct{}{}
				<-end
				return settle.Ack()
			}, settle.Options{Workers: 4})
		})
		sqltest.Publish(t, q, "long")
		<-begun
		line.Refuse()
		line.Sever()
		log.waitFor(t, "receive failed")
		log.waitFor(t, "lease lost") // renewals failed until the lease expired
		line.Restore()
		log.waitFor(t, "receiving recovered")
		close(end)
		sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
		log.waitFor(t, "lease renewal recovered")
		require.NoError(t, stop())
		for _, text := range []string{"receive failed", "receiving recovered", "lease renewal failed", "lease renewal recovered"} {
			assert.Equal(t, 1, log.count(text), text)
		}
		if t.Failed() {
			t.Log(log.text.String())
		}
	})
}
