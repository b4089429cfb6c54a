package sqltest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Upgrade migrates the standard table to the newest version while old and current services use it.
// An old service runs the statements in testdata/versionN.sql. No message may be lost or handled
// twice in one attempt, and no call of the current service may fail.
func Upgrade(t *testing.T, fresh func(testing.TB) *engine.Database) {
	files, err := filepath.Glob("testdata/version*.sql")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		version, err := strconv.Atoi(strings.TrimSuffix(strings.TrimPrefix(filepath.Base(file), "version"), ".sql"))
		require.NoError(t, err, file)
		t.Run(fmt.Sprintf("from version %d", version), func(t *testing.T) {
			text, err := os.ReadFile(file)
			require.NoError(t, err)
			upgrade(t, fresh(t), version, string(text))
		})
	}
}

func upgrade(t *testing.T, db *engine.Database, version int, before string) {
	q := engine.NewQueue(db, sqlq.Standard("jobs", "main"))
	for _, s := range q.Migrations() {
		if s.Version <= version {
			run(t, db, s.Up)
		}
	}
	w := upgradeWorkload{t: t, slots: make(chan struct{}, 100)}
	old := oldRelease{db: db, text: before, work: &w}
	publishing, enough := context.WithCancel(t.Context())
	ctx, stop := context.WithCancel(t.Context())
	var publishers, consumers sync.WaitGroup
	defer func() {
		enough()
		publishers.Wait()
		stop()
		consumers.Wait()
	}()
	for _, publish := range []func(context.Context, string) error{
		func(ctx context.Context, body string) error {
			return q.Publish(ctx, settle.Message{Body: []byte(body)})
		},
		func(ctx context.Context, body string) error { return old.publish(ctx, t, body) },
	} {
		publishers.Go(func() {
			for w.next(publishing) {
				assert.NoError(t, publish(ctx, fmt.Sprint("message ", w.published.Add(1))))
			}
		})
	}
	rt := &settle.Runtime{Logger: Quiet, Observer: &w}
	rt.Handle(q, w.handle, settle.Options{Workers: 4, MaxAttempts: 5, DeadLetter: "main.dead"})
	consumers.Go(func() { assert.NoError(t, rt.Run(ctx)) })
	consumers.Go(func() {
		for ctx.Err() == nil {
			old.consume(ctx, t)
		}
	})
	more := func() {
		mine := w.acked.Load()
		theirs := old.acked.Load()
		require.Eventually(t, func() bool { return w.acked.Load() > mine+10 && old.acked.Load() > theirs+10 }, Deadline, time.Millisecond, "both versions should make progress: %v", old.failed.Load())
	}
	more()
	for _, s := range q.Migrations().After(version) {
		run(t, db, s.Up)
		more()
	}
	enough()
	publishers.Wait()
	require.Eventually(t, func() bool { return w.acked.Load()+old.acked.Load() == w.published.Load() }, Deadline, time.Millisecond, "no message is lost")
	stop()
	consumers.Wait()
	n, err := q.Len(t.Context())
	require.NoError(t, err)
	assert.Zero(t, n)

	again := settle.Message{Body: []byte("once"), Unique: settle.Unique{Key: "k", Tell: true}}
	require.NoError(t, q.Publish(t.Context(), again), "a queue opened before the migration should use the new columns")
	require.ErrorIs(t, q.Publish(t.Context(), again), settle.ErrDuplicate)
	assert.Empty(t, OpenWarnings(t, q, settle.Options{}))
}

// upgradeWorkload handles each message twice: a retry, which may go to the other version, and an ack.
type upgradeWorkload struct {
	t                testing.TB
	slots            chan struct{} // a semaphore that limits the unfinished messages
	handled          sync.Map      // the bodies and attempt numbers seen
	published, acked atomic.Int64
}

// next waits for capacity to publish a message. It reports false when publishing has ended.
func (w *upgradeWorkload) next(publishing context.Context) bool {
	select {
	case w.slots <- struct{}{}:
		return true
	case <-publishing.Done():
		return false
	}
}

// recordAttempt records an attempt, which must not have run before, and reports whether to ack the
// message.
func (w *upgradeWorkload) recordAttempt(body string, attempt int) (done bool) {
	_, twice := w.handled.LoadOrStore(fmt.Sprintf("%s attempt %d", body, attempt), true)
	assert.False(w.t, twice, "%s was handled twice in attempt %d", body, attempt)
	return attempt > 1
}

func (w *upgradeWorkload) handle(_ context.Context, d *settle.Delivery) settle.Outcome {
	if w.recordAttempt(string(d.Body), d.Attempt) {
		return settle.Ack()
	}
	return settle.Retry(nil)
}

// Received implements [settle.Observer].
func (w *upgradeWorkload) Received(ctx context.Context, _ *settle.Delivery) context.Context {
	return ctx
}

// Settled implements [settle.Observer].
func (w *upgradeWorkload) Settled(_ context.Context, s settle.Settled) {
	if assert.NoError(w.t, s.Err) && s.Verdict.Action == settle.ActionAck {
		w.acked.Add(1)
		<-w.slots
	}
}

// Noticed implements [settle.Observer].
func (w *upgradeWorkload) Noticed(n settle.Notice) {
	assert.True(w.t, n.Err == nil || n.Kind == settle.NoticeWeakened, "%v", n.Err)
}
