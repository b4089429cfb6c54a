// Package sqltest holds the test suites and helpers that all SQL backends share. It can drive a
// consumer directly, run the conformance suite, compare SQL with golden files, kill worker
// processes and count database calls. Tests pass the database as an *engine.Database. Only tests
// import this package.
package sqltest

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq/engine"
)

// Deadline is the timeout for anything that must happen. A passing test never reaches it.
var Deadline = services.Patience(30 * time.Second)

// Quiet logs nothing.
var Quiet = slog.New(slog.DiscardHandler)

// The verdicts without a delay or a cause.
var (
	Ack        = settle.Verdict{Action: settle.ActionAck}
	Drop       = settle.Verdict{Action: settle.ActionDrop}
	Retry      = settle.Verdict{Action: settle.ActionRetry}
	Release    = settle.Verdict{Action: settle.ActionRelease}
	DeadLetter = settle.Verdict{Action: settle.ActionDeadLetter}
)

// RetryAfter is a retry with a delay.
func RetryAfter(d time.Duration) settle.Verdict {
	return settle.Verdict{Action: settle.ActionRetry, Delay: d}
}

// Registration fills in the defaults that the runtime would set.
func Registration(r settle.Registration) settle.Registration {
	r.Workers = max(r.Workers, 1)
	r.Prefetch = max(r.Prefetch, 1)
	r.Batch = max(r.Batch, 1)
	if r.MaxParked == 0 {
		r.MaxParked = 1000
	}
	if r.Logger == nil {
		r.Logger = Quiet
	}
	if r.Notify == nil {
		r.Notify = func(settle.Notice) {}
	}
	return r
}

// Open opens a consumer for a test that drives it directly.
func Open(t testing.TB, q settle.Source, r settle.Registration) settle.Consumer {
	t.Helper()
	c, err := q.Open(t.Context(), Registration(r))
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), Deadline)
		defer cancel()
		require.NoError(t, c.Close(ctx))
	})
	return c
}

// OpenError opens a source that must fail validation, and returns the error. It checks that the
// error names the source, the setting, the reason and the fix.
func OpenError(t testing.TB, q settle.Source, r settle.Registration) *settle.ConfigError {
	t.Helper()
	c, err := q.Open(t.Context(), Registration(r))
	if err == nil {
		_ = c.Close(t.Context())
	}
	require.Error(t, err, "Open should fail validation")
	var config *settle.ConfigError
	require.True(t, errors.As(err, &config), "%v", err)
	dialect, _, _ := strings.Cut(q.Name(), ":")
	require.Contains(t, config.Source, dialect, "%v", err)
	require.NotEmpty(t, config.Setting, "%v", err)
	require.NotEmpty(t, config.Reason, "%v", err)
	require.NotEmpty(t, config.Fix, "%v", err)
	return config
}

// OpenWarnings opens the source with the MaxAttempts and DeadLetter of o, and returns the warnings
// that it reports as NoticeWeakened.
func OpenWarnings(t testing.TB, q settle.Source, o settle.Options) []string {
	t.Helper()
	var all []string
	c, err := q.Open(t.Context(), Registration(settle.Registration{MaxAttempts: o.MaxAttempts, DeadLetter: o.DeadLetter, Notify: func(n settle.Notice) {
		if n.Kind == settle.NoticeWeakened {
			all = append(all, n.Err.Error())
		}
	}}))
	require.NoError(t, err)
	require.NoError(t, c.Close(t.Context()))
	return all
}

// Receive takes up to n deliveries, and at least one.
func Receive(t testing.TB, c settle.Consumer, n int) []*settle.Delivery {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), Deadline)
	defer cancel()
	buf := make([]*settle.Delivery, n)
	got, err := c.Receive(ctx, buf)
	require.NoError(t, err)
	require.NotZero(t, got, "no delivery within %v", Deadline)
	return buf[:got]
}

// await returns the next value from ch. It fails the test if none arrives within Deadline.
func await[T any](t testing.TB, ch <-chan T, msgAndArgs ...any) (got T) {
	t.Helper()
	select {
	case got = <-ch:
	case <-time.After(Deadline):
		require.FailNow(t, "nothing received within "+Deadline.String(), msgAndArgs...)
	}
	return got
}

// RequireNoDelivery checks that the consumer delivers no message within 100 milliseconds.
func RequireNoDelivery(t testing.TB, c settle.Consumer, why string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	n, _ := c.Receive(ctx, make([]*settle.Delivery, 8))
	require.Zero(t, n, why)
}

// Settle is SettleAll for one delivery.
func Settle(c settle.Consumer, d *settle.Delivery, v settle.Verdict) error {
	return SettleAll(c, v, d)[0]
}

// SettleAll settles deliveries and returns their errors. On a busy machine, any statement can time
// out as if it waited for a lock. SettleAll retries such a settlement until Deadline, as the
// runtime would.
func SettleAll(c settle.Consumer, v settle.Verdict, ds ...*settle.Delivery) []error {
	errs := SettleOnce(c, v, ds...)
	for end := time.Now().Add(Deadline); slices.ContainsFunc(errs, isLockTimeout) && time.Now().Before(end); {
		time.Sleep(10 * time.Millisecond)
		for i, d := range ds {
			if isLockTimeout(errs[i]) {
				errs[i] = SettleOnce(c, v, d)[0]
			}
		}
	}
	return errs
}

// isLockTimeout reports whether a settlement timed out on a lock, and its row is still in flight.
func isLockTimeout(err error) bool {
	return (errors.Is(err, engine.ErrWaited) || errors.Is(err, engine.ErrForeign)) && !settle.IsRefused(err) && !errors.Is(err, settle.ErrLeaseLost)
}

// SettleOnce settles deliveries in one call, without retries, and returns their errors. Use it
// when the test holds a lock on purpose.
func SettleOnce(c settle.Consumer, v settle.Verdict, ds ...*settle.Delivery) []error {
	ctx, cancel := context.WithTimeout(context.Background(), Deadline)
	defer cancel()
	batch := make([]settle.Settlement, len(ds))
	for i, d := range ds {
		batch[i] = settle.Settlement{Delivery: d, Verdict: v}
	}
	c.Settle(ctx, batch)
	errs := make([]error, len(ds))
	for i := range batch {
		errs[i] = batch[i].Err
	}
	return errs
}

// Drain receives one at a time, acknowledges each, and returns the bodies in that order.
func Drain(t testing.TB, c settle.Consumer, n int) []string {
	t.Helper()
	var all []string
	for range n {
		d := Receive(t, c, 1)[0]
		all = append(all, string(d.Body))
		require.NoError(t, Settle(c, d, Ack))
	}
	return all
}

// Bodies returns the bodies of the deliveries as strings.
func Bodies(ds []*settle.Delivery) []string {
	all := make([]string, len(ds))
	for i, d := range ds {
		all[i] = string(d.Body)
	}
	return all
}

// Serve sets up a runtime with register, and runs it until stop is called or the test ends. stop
// waits for running handlers until Deadline. The end of the test gives them 5 seconds.
func Serve(t testing.TB, register func(*settle.Runtime)) (stop func() error) {
	t.Helper()
	rt := &settle.Runtime{Logger: Quiet, DrainTimeout: Deadline}
	register(rt)
	done := make(chan error, 1)
	ctx, cancel := context.WithCancel(context.Background())
	go func() { done <- rt.Run(ctx) }()
	var result error
	stopped := false
	stop = func() error {
		if !stopped {
			stopped = true
			cancel()
			result = <-done
		}
		return result
	}
	t.Cleanup(func() {
		brief, giveUp := context.WithTimeout(context.Background(), 5*time.Second)
		defer giveUp()
		_ = rt.Shutdown(brief)
		_ = stop()
	})
	return stop
}

// CheckOpen opens a queue and checks what it reports. If dead is set, MaxAttempts is 3. If refused
// is set, that setting must fail validation with an error that contains says. Otherwise there must
// be exactly one warning, which contains says, or none if says is empty.
func CheckOpen(t testing.TB, q settle.Source, dead, says, refused string) {
	t.Helper()
	var o settle.Options
	if dead != "" {
		o.MaxAttempts = 3
		o.DeadLetter = dead
	}
	if refused != "" {
		e := OpenError(t, q, settle.Registration{MaxAttempts: o.MaxAttempts, DeadLetter: dead})
		assert.Equal(t, refused, e.Setting, "%v", e)
		assert.ErrorContains(t, e, says)
		return
	}
	warnings := OpenWarnings(t, q, o)
	if says == "" {
		assert.Empty(t, warnings)
		return
	}
	require.Len(t, warnings, 1)
	assert.Contains(t, warnings[0], says)
}
