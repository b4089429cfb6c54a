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
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// lines are a log that is read while it is written.
type lines struct {
	mu   sync.Mutex // guards text
	text bytes.Buffer
}

func (l *lines) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

// with returns how many lines have the text in them.
func (l *lines) with(text string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), text)
}

func (l *lines) waitFor(t *testing.T, text string) {
	t.Helper()
	require.Eventually(t, func() bool { return l.with(text) > 0 }, deadline, 10*time.Millisecond, text)
}

// An outage has one line for each thing that it stops, and one when that goes well again, although no message comes then: for who looks for rows, and for
// the leases of those in work.
func TestAnOutageIsToldOnce(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), brief))
	theirs, line := through(t, db, q)
	log, begun, end := new(lines), make(chan struct{}, 10), make(chan struct{})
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
	log.waitFor(t, "lease lost") // renewed in vain for as long as it held
	line.Restore()
	log.waitFor(t, "receiving recovered")
	close(end)
	sqltest.Eventually(t, &db.db, 0, sqltest.Queued)
	log.waitFor(t, "lease renewal recovered")
	require.NoError(t, stop())
	for _, text := range []string{"receive failed", "receiving recovered", "lease renewal failed", "lease renewal recovered"} {
		assert.Equal(t, 1, log.with(text), text)
	}
	if t.Failed() {
		t.Log(log.text.String())
	}
}
