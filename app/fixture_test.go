package app_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var (
	greet  = job.Define[string]("greet")
	report = job.Define[string]("report", job.Timeout(10*time.Minute))
)

func succeed(context.Context, string, *settle.Delivery) error { return nil }

func ack(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }

// logLines collects a text log.
type logLines struct {
	mu    sync.Mutex
	lines []string
}

func (l *logLines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, string(p))
	return len(p), nil
}

func (l *logLines) logger() *slog.Logger { return slog.New(slog.NewTextHandler(l, nil)) }

func (l *logLines) with(text string) (found []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, line := range l.lines {
		if strings.Contains(line, text) {
			found = append(found, line)
		}
	}
	return found
}

// await returns the first line that contains text.
func (l *logLines) await(t *testing.T, text string) string {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		assert.NotEmpty(c, l.with(text), "no %q in %v", text, l.with(""))
	}, sqltest.Deadline, 5*time.Millisecond)
	return l.with(text)[0]
}

func openSQLite(t *testing.T) *sqlite.DB {
	db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// migrated returns an app with its tables and a handler for greet.
func migrated[Q app.Queue](t *testing.T, db app.DB[Q], c app.Config) (*app.App[Q], *logLines) {
	log := new(logLines)
	c.Logger = log.logger()
	a := app.New(db, c)
	greet.Work(a.Router, succeed)
	require.NoError(t, a.Migrate(t.Context()))
	return a, log
}

// start calls run until the test ends or stop is called.
func start(t *testing.T, run func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, run(ctx)) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func bounded(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	t.Cleanup(cancel)
	return ctx
}

// runJob enqueues a job and waits for its success.
func runJob(t *testing.T, q sqlq.Queue) {
	t.Helper()
	id, err := greet.Enqueue(t.Context(), q, "ann")
	require.NoError(t, err)
	_, err = job.Wait[struct{}](bounded(t), q, id)
	require.NoError(t, err)
}

func awaitReady(t *testing.T, rt *settle.Runtime) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) { assert.NoError(c, rt.Ready()) }, sqltest.Deadline, 5*time.Millisecond)
}
