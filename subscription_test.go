package settle

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRun_StopDuringStartLogsNoWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		slow := newFake("slow", Traits{})
		slow.open = func(int) error {
			stop()
			return ctx.Err()
		}
		var log strings.Builder
		rt := &Runtime{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))}
		rt.Handle(slow, ackAll, Options{MaxAttempts: 3, DeadLetter: "dead"})
		assert.NoError(t, rt.Run(ctx))
		assert.Empty(t, log.String())
	})
}

// A session that stays open but cannot receive changes the state immediately. The state returns to
// open with the next delivery, or when the source reports a successful empty poll.
func TestStatus_ShowsReceiveFailureUntilRecovery(t *testing.T) {
	for name, heals := range map[string]func(f *fakeSource){
		"a delivery":  func(f *fakeSource) { f.session(1).incoming <- deliveries("a") },
		"an idle one": func(f *fakeSource) { f.notify(Notice{Kind: NoticeReceiving}) },
	} {
		for _, c := range []struct {
			fails func(f *fakeSource)
			state State
			err   error
		}{
			{func(f *fakeSource) { f.session(1).fail <- errTest }, StateLost, errTest},
			{func(f *fakeSource) { f.notify(Notice{Kind: NoticeFailed, Err: errGone}) }, StateRefused, errGone},
		} {
			t.Run(c.state.String()+", "+name, func(t *testing.T) {
				withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
					began := time.Now()
					c.fails(f)
					synctest.Wait()
					now := r.Status()[0]
					assert.Equal(t, c.state, now.State)
					assert.ErrorIs(t, now.Err, c.err)
					assert.Equal(t, began, now.Since)
					heals(f)
					time.Sleep(maxBackoff)
					now = r.Status()[0]
					assert.Equal(t, StateOpen, now.State)
					assert.NoError(t, now.Err)
					assert.Len(t, f.sessions, 1)
				})
			})
		}
	}
}

// Ready tolerates an outage shorter than unreadyAfter, such as a server restart. It does not
// tolerate one of a source that has never worked.
func TestReady_ToleratesShortOutage(t *testing.T) {
	for name, fails := range map[string]func(f *fakeSource){
		"a session that lives": func(f *fakeSource) { f.notify(Notice{Kind: NoticeFailed, Err: errTest}) },
		"none": func(f *fakeSource) {
			f.onOpen(func(int) error { return errTest })
			f.session(1).fail <- ErrSessionLost
		},
		"one, and then none": func(f *fakeSource) {
			f.notify(Notice{Kind: NoticeFailed, Err: errTest})
			time.Sleep(unreadyAfter / 2)
			f.onOpen(func(int) error { return errTest })
			f.session(1).fail <- ErrSessionLost
		},
	} {
		t.Run(name, func(t *testing.T) {
			withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
				time.Sleep(maxBackoff)
				began := time.Now()
				fails(f)
				synctest.Wait()
				assert.NotEqual(t, StateOpen, r.Status()[0].State)
				time.Sleep(unreadyAfter - time.Since(began) - time.Nanosecond)
				assert.NoError(t, r.Ready())
				time.Sleep(time.Nanosecond)
				assert.ErrorIs(t, r.Ready(), errTest)
			})
		})
	}
	t.Run("sessions that are lost as soon as they open", func(t *testing.T) {
		withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, r *running, _ *recorder) {
			f.session(1).fail <- ErrSessionLost
			synctest.Wait()
			assert.Error(t, r.Ready())
		})
	})
}

// A ConfigError after a successful start is not fatal. The source is reopened until the problem is
// fixed, and other sources keep running.
func TestReopen_RetriesAfterConfigError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		bad := newFake("bad", Traits{})
		good := newFake("good", Traits{})
		observer := &recorder{}
		lines := newLogLines()
		rt := &Runtime{Observer: observer, Logger: lines.logger()}
		rt.Handle(bad, ackAll, Options{})
		rt.Handle(good, ackAll, Options{})
		r := start(t, rt)
		synctest.Wait()
		bad.onOpen(func(int) error { return errGone })
		bad.session(1).fail <- errGone
		time.Sleep(10 * time.Minute)
		assert.Greater(t, len(observer.noticesOf(NoticeFailed)), 30, "Open is retried")
		assert.InDelta(t, 10, lines.containing("failed"), 2, "a line a minute")
		status := rt.Status()
		assert.Equal(t, []State{StateRefused, StateOpen}, []State{status[0].State, status[1].State})
		assert.Equal(t, errGone, status[0].Err)
		assert.Greater(t, time.Since(status[0].Since), 9*time.Minute)
		good.session(1).incoming <- deliveries("a")
		synctest.Wait()
		assert.Len(t, good.session(1).settlements(), 1, "the other source keeps running")

		bad.onOpen(nil)
		time.Sleep(maxConfigBackoff)
		require.NotNil(t, bad.session(2))
		bad.session(2).incoming <- deliveries("b")
		synctest.Wait()
		assert.Len(t, bad.session(2).settlements(), 1)
		assert.Equal(t, StateOpen, rt.Status()[0].State)
		assert.NoError(t, r.stop())
		assert.Equal(t, StateEnded, rt.Status()[0].State)
	})
}

// A ConfigError with Transient, such as a connection limit, is retried even with FailFast. At startup
// the retries end at StartTimeout. Later they continue indefinitely.
func TestOpen_RetriesConfigErrorThatMayPass(t *testing.T) {
	full := &ConfigError{Source: "queue", Setting: "URL", Reason: "a limit of connections is reached", Transient: true}
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		f.open = func(n int) error {
			if n < 5 {
				return full
			}
			return nil
		}
		rt := &Runtime{FailFast: true}
		rt.Handle(f, ackAll, Options{})
		r := start(t, rt)
		time.Sleep(20 * time.Second)
		require.NotNil(t, f.session(1))
		f.onOpen(func(n int) error {
			if n < 30 {
				return fmt.Errorf("opening: %w", full)
			}
			return nil
		})
		f.session(1).fail <- ErrSessionLost
		time.Sleep(10 * time.Minute)
		require.NotNil(t, f.session(2))
		assert.NoError(t, r.stop())
	})
	synctest.Test(t, func(t *testing.T) {
		f := newFake("queue", Traits{})
		f.open = func(int) error { return full }
		rt := &Runtime{StartTimeout: 10 * time.Second}
		rt.Handle(f, ackAll, Options{})
		begin := time.Now()
		assert.ErrorIs(t, start(t, rt).wait(), full)
		assert.Equal(t, 10*time.Second, time.Since(begin))
	})
}

// Open can return context.Canceled although Run's context is alive. That is a failure, not a
// shutdown.
func TestOpen_UnrelatedCancellationIsFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake("down", Traits{})
		f.open = func(int) error { return fmt.Errorf("dial: the client is closed: %w", context.Canceled) }
		rt := &Runtime{}
		rt.Handle(f, ackAll, Options{})
		assert.ErrorContains(t, start(t, rt).wait(), "the client is closed")
	})
}

func TestReopen_RetriesUntilItSucceeds(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		f.mu.Lock()
		f.open = func(n int) error {
			if n < 20 {
				return errTest
			}
			return nil
		}
		f.mu.Unlock()
		lost := time.Now()
		var reopened atomic.Int64
		f.mu.Lock()
		first := f.open
		f.open = func(n int) error {
			reopened.Store(int64(time.Since(lost)))
			return first(n)
		}
		f.mu.Unlock()
		f.session(1).fail <- ErrSessionLost
		time.Sleep(10 * time.Minute) // longer than StartTimeout, which applies only to the first Open
		assert.LessOrEqual(t, time.Duration(reopened.Load()), 18*maxReopenBackoff, "the backoff between attempts is capped")
		require.NotNil(t, f.session(2))
		assert.Len(t, seen.noticesOf(NoticeReopening), 18)
	})
}

func TestReopen_BacksOffAfterShortLivedSessions(t *testing.T) {
	f := newFake("queue", Traits{})
	f.receive = func(context.Context, *fakeConsumer, []*Delivery) (int, error) {
		time.Sleep(time.Millisecond)
		return 0, ErrSessionLost
	}
	withSource(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		time.Sleep(time.Minute)
		opens, _, _ := f.counts()
		assert.Greater(t, opens, 10)
		assert.Less(t, opens, 50)
	})
}

func TestReopen_IsImmediateAfterLongLivedSession(t *testing.T) {
	withRuntime(t, Traits{}, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, _ *recorder) {
		time.Sleep(time.Hour)
		f.session(1).fail <- ErrSessionLost
		synctest.Wait()
		assert.NotNil(t, f.session(2))
	})
}
