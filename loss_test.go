package settle

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// When a session is lost, its running, held and prefetched deliveries all end with ErrSessionLost.
// The next session works normally.
func TestLostSession_EndsAllItsDeliveries(t *testing.T) {
	var causes chan error
	handled := make(chan string, 10)
	handler := func(ctx context.Context, d *Delivery) Outcome {
		handled <- d.ID
		switch d.ID {
		case "works":
			<-ctx.Done()
			causes <- context.Cause(ctx)
		case "waits":
			return RetryAfter(time.Minute, errTest)
		}
		return Ack()
	}
	withRuntime(t, Traits{}, Options{Workers: 1}, handler, func(t *testing.T, f *fakeSource, r *running, seen *recorder) {
		causes = make(chan error, 1)
		first := f.session(1)
		first.incoming <- deliveries("waits", "works", "queued")
		synctest.Wait()
		first.fail <- fmt.Errorf("cut off: %w", ErrSessionLost)
		synctest.Wait()
		assert.ErrorIs(t, <-causes, ErrSessionLost, "the handler's context has the loss as its cause")
		ended := seen.results()
		require.Len(t, ended, 3)
		for _, s := range ended {
			assert.ErrorIs(t, s.Err, ErrSessionLost, s.Delivery.ID)
		}
		assert.Empty(t, first.settleCalls(), "nothing was settled on the lost session")
		assert.Len(t, seen.noticesOf(NoticeLost), 1)
		require.Len(t, seen.noticesOf(NoticeHoldsLost), 1, "the shortened retry delay is reported")

		time.Sleep(time.Minute)
		second := f.session(2)
		require.NotNil(t, second)
		second.incoming <- deliveries("again")
		synctest.Wait()
		assert.Equal(t, []string{"again ack"}, actions(second.settlements()))
		assert.NoError(t, r.stop())
		close(handled)
		var all []string
		for id := range handled {
			all = append(all, id)
		}
		assert.Equal(t, []string{"waits", "works", "again"}, all, "the prefetched delivery is not handled")
		opens, stops, closes := f.counts()
		assert.Equal(t, []int{2, 1, 2}, []int{opens, stops, closes}, "a lost session is closed and not stopped")
	})
}

// A handler that ignores its context blocks only its worker. The next session opens without waiting
// for it, and its late outcome is discarded.
func TestLostSession_DoesNotWaitForHandlers(t *testing.T) {
	var hang chan struct{}
	handler := func(_ context.Context, d *Delivery) Outcome {
		if d.ID == "hangs" {
			<-hang
		}
		return Ack()
	}
	withRuntime(t, Traits{}, Options{Workers: 2}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		hang = make(chan struct{})
		f.session(1).incoming <- deliveries("hangs")
		synctest.Wait()
		f.session(1).fail <- ErrSessionLost
		time.Sleep(time.Minute)
		f.session(2).incoming <- deliveries("next")
		synctest.Wait()
		assert.Equal(t, []string{"next ack"}, actions(f.session(2).settlements()))
		close(hang)
		synctest.Wait()
		assert.Empty(t, f.session(1).settleCalls())
		ended := seen.results()
		require.Len(t, ended, 2)
		assert.ErrorIs(t, ended[1].Err, ErrSessionLost)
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

func TestLostLease_CancelsHandlerContext(t *testing.T) {
	var causes chan error
	handler := func(ctx context.Context, _ *Delivery) Outcome {
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return Retry(ctx.Err())
	}
	withRuntime(t, Traits{}, Options{Workers: 1}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		causes = make(chan error, 2)
		ds := deliveries("works", "waits")
		f.session(1).incoming <- ds
		synctest.Wait()
		f.notify(Notice{Kind: NoticeLeaseLost, Delivery: ds[1]})
		f.notify(Notice{Kind: NoticeLeaseLost, Delivery: ds[0], Err: errTest})
		synctest.Wait()
		cause := <-causes
		assert.ErrorIs(t, cause, ErrLeaseLost)
		assert.ErrorIs(t, cause, errTest)
		assert.Equal(t, []string{"works retry", "waits release"}, actions(f.session(1).settlements()), "the prefetched delivery is released without being handled")
		assert.Len(t, seen.noticesOf(NoticeLeaseLost), 2)
	})
}

// While the prefetch is full, no Receive call is running to report a lost session. A notice or a
// failed settlement must reveal the loss instead.
func TestLostSession_IsDetectedWhilePrefetchIsFull(t *testing.T) {
	for _, c := range []struct {
		name string
		lose func(f *fakeSource, c *fakeConsumer, release chan struct{})
	}{
		{"by a notice of the source", func(f *fakeSource, _ *fakeConsumer, _ chan struct{}) {
			f.notify(Notice{Kind: NoticeLost, Err: errTest})
		}},
		{"by a settlement", func(_ *fakeSource, c *fakeConsumer, release chan struct{}) {
			c.onSettle(failWith(ErrSessionLost))
			release <- struct{}{}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			var release chan struct{}
			handled := 0
			ended := 0
			handler := func(ctx context.Context, _ *Delivery) Outcome {
				handled++
				select {
				case <-ctx.Done():
					assert.ErrorIs(t, context.Cause(ctx), ErrSessionLost)
				case <-release:
				}
				ended++
				return Ack()
			}
			withRuntime(t, Traits{}, Options{Prefetch: 4}, handler, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
				release = make(chan struct{})
				f.session(1).incoming <- deliveries("1", "2", "3", "4")
				synctest.Wait()
				c.lose(f, f.session(1), release)
				time.Sleep(time.Minute)
				synctest.Wait()
				require.NotNil(t, f.session(2), "the next session is open")
				assert.LessOrEqual(t, handled, 2, "prefetched deliveries are not handled after the loss")
				assert.Equal(t, handled, ended, "a handler's context ends with its session")
				assert.Len(t, seen.results(), 4)
			})
		})
	}
}

// A source can report a loss before Open returns, or after the next session has opened. In both
// cases the notice applies only to its own session.
func TestLostSession_NoticeAppliesToItsOwnSession(t *testing.T) {
	f := newFake("queue", Traits{})
	var first func(Notice)
	f.open = func(n int) error {
		if n == 1 {
			first = f.notifyFunc()
			first(Notice{Kind: NoticeLost, Err: errTest})
		}
		return nil
	}
	withSource(t, f, Options{}, ackAll, func(t *testing.T, f *fakeSource, _ *running, seen *recorder) {
		time.Sleep(time.Minute)
		require.NotNil(t, f.session(2), "a loss reported during Open ends the first session")
		first(Notice{Kind: NoticeLost, Err: errTest})
		time.Sleep(time.Minute)
		assert.Nil(t, f.session(3), "a late notice does not end the second session")
		f.session(2).incoming <- deliveries("a")
		synctest.Wait()
		assert.Equal(t, []string{"a ack"}, actions(f.session(2).settlements()))
		assert.Len(t, seen.noticesOf(NoticeLost), 1)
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
