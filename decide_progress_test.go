package settle

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/format/record"
)

// progressingRow is the Native value of a delivery from a queue with steps.
type progressingRow struct{ progressed bool }

func (r *progressingRow) NoteProgress()    { r.progressed = true }
func (r *progressingRow) Progressed() bool { return r.progressed }

// progressing returns a handler that makes progress before it calls next.
func progressing(next Handler) Handler {
	return func(ctx context.Context, d *Delivery) Outcome {
		record.NoteProgress(d.Native)
		return next(ctx, d)
	}
}

// verdictOf delivers one attempt of a message, and returns its verdict.
func verdictOf(t *testing.T, f *fakeSource, seen *recorder, attempt int) Verdict {
	t.Helper()
	before := len(seen.results())
	f.session(1).incoming <- []*Delivery{{ID: "job", Attempt: attempt, Native: new(progressingRow)}}
	synctest.Wait()
	require.Len(t, seen.results(), before+1)
	return seen.results()[before].Verdict
}

func retryTest(context.Context, *Delivery) Outcome { return Retry(errTest) }

func TestProgress_MakesTheLastAttemptTheFirst(t *testing.T) {
	backoff := Backoff{Base: time.Second, Min: time.Second, Factor: 1000, Max: 1000 * time.Hour}
	o := Options{MaxAttempts: 5, DeadLetter: "dead", Backoff: backoff}
	for name, handler := range map[string]Handler{
		"retry":       progressing(retryTest),
		"panic":       progressing(func(context.Context, *Delivery) Outcome { panic("bug") }),
		"no outcome":  progressing(func(context.Context, *Delivery) Outcome { return Outcome{} }),
		"retry delay": progressing(func(_ context.Context, d *Delivery) Outcome { return RetryAfter(d.RetryDelay(), errTest) }),
		"error": FromError(func(_ context.Context, d *Delivery) error {
			record.NoteProgress(d.Native)
			return errTest
		}, backoff),
	} {
		t.Run(name, func(t *testing.T) {
			withRuntime(t, Traits{Delay: DelayBySource}, o, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
				v := verdictOf(t, f, seen, 5)
				assert.Equal(t, ActionRetry, v.Action)
				assert.Equal(t, time.Second, v.Delay)
			})
		})
	}
}

func TestProgress_LeavesAnAttemptLimitOfOne(t *testing.T) {
	o := Options{MaxAttempts: 1, DeadLetter: "dead"}
	withRuntime(t, Traits{Delay: DelayBySource}, o, progressing(retryTest), func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		assert.Equal(t, ActionDeadLetter, verdictOf(t, f, seen, 1).Action)
	})
}

// The attempt stays at 2 while every run makes progress, which must not look like a source that cannot count.
func TestProgress_IsNotPaced(t *testing.T) {
	for _, o := range []Options{{}, {MaxAttempts: 5, DeadLetter: "dead"}} {
		withRuntime(t, Traits{Delay: DelayBySource}, o, progressing(retryTest), func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
			for range 3 * unpacedRetries {
				assert.Equal(t, Verdict{Action: ActionRetry, Cause: errTest}, verdictOf(t, f, seen, 2))
			}
		})
	}
}
