package settle

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// crashTest is a runtime with two queues that have a MaxCrashes of 2. Handlers run until finish.
type crashTest struct {
	*running
	sources [2]*fakeSource
	seen    recorder

	mu       sync.Mutex // guards the fields below
	events   []string
	storeErr error
}

func withCrashes(t *testing.T, traits Traits, o Options, test func(*testing.T, *crashTest)) {
	synctest.Test(t, func(t *testing.T) {
		processSlots.cleared = 0
		processSlots.asked = time.Now().Add(-crashPause)
		c := new(crashTest)
		traits.Snoozes = true
		traits.StoreCrashes = func(_ context.Context, d *Delivery, n int) error { return c.record(fmt.Sprint(d.ID, "=", n)) }
		o.MaxCrashes = 2
		o.DeadLetter = "dead"
		rt := &Runtime{Observer: &c.seen}
		for i := range c.sources {
			c.sources[i] = newFake(fmt.Sprint(i), traits)
			if o.BatchSize == 0 {
				rt.Handle(c.sources[i], c.handle, o)
				continue
			}
			rt.HandleBatch(c.sources[i], func(_ context.Context, ds []*Delivery) (all []Outcome) {
				for _, d := range ds {
					_ = c.record(d.ID)
					all = append(all, Ack())
				}
				return all
			}, o)
		}
		c.running = start(t, rt)
		synctest.Wait()
		test(t, c)
		_ = c.stop()
		assert.Zero(t, processSlots.taken, "slots after Run")
	})
}

func (c *crashTest) handle(ctx context.Context, d *Delivery) Outcome {
	_ = c.record(d.ID)
	select {
	case o := <-d.Native.(chan Outcome):
		return o
	case <-ctx.Done():
		return Retry(ctx.Err())
	}
}

func (c *crashTest) record(event string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.events = append(c.events, event)
	return c.storeErr
}

// happened returns the stored counts ("id=2") and the handler starts ("id") since its last call.
func (c *crashTest) happened() []string {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	events := c.events
	c.events = nil
	return events
}

func (c *crashTest) deliver(queue int, id string, crashes int) (finish func(Outcome)) {
	outcome := make(chan Outcome, 1)
	c.sources[queue].session(1).incoming <- []*Delivery{{ID: id, Attempt: 1, Crashes: crashes, Native: outcome}}
	synctest.Wait()
	return func(o Outcome) {
		outcome <- o
		synctest.Wait()
	}
}

func TestMaxCrashes_IsolatesAcrossQueues(t *testing.T) {
	withCrashes(t, Traits{Delay: DelayBySource}, Options{}, func(t *testing.T, c *crashTest) {
		finish := c.deliver(1, "once", 1)
		<-time.After(crashPause)
		c.deliver(0, "isolated", 3)
		assert.Equal(t, []string{"once=2", "once"}, c.happened())
		finish(Ack())

		c.deliver(0, "isolated", 3)
		for crashes := 1; crashes <= 5; crashes++ {
			c.deliver(1, "waits", crashes)
			v := c.sources[1].session(1).settlements()[crashes].Verdict
			assert.True(t, v.Deferred && v.Delay > 0, "%d crashes: %+v", crashes, v)
		}
		c.deliver(1, "healthy", 0)
		assert.Equal(t, []string{"isolated=4", "isolated", "healthy"}, c.happened())
		assert.Len(t, c.seen.noticesOf(NoticeSuspect), 1)
	})
}

func TestMaxCrashes_LowerCountsGoFirst(t *testing.T) {
	withCrashes(t, Traits{}, Options{}, func(t *testing.T, c *crashTest) {
		processSlots.asked = time.Time{} // a new process
		c.deliver(0, "early", 3)
		<-time.After(crashPause)
		c.deliver(0, "backlog", 1)(Ack())
		c.deliver(0, "early", 3)
		<-time.After(crashPause)
		c.deliver(0, "isolated", 3)
		assert.Equal(t, []string{"backlog=2", "backlog", "isolated=4", "isolated"}, c.happened())
	})
}

func TestMaxCrashes_FinishedSuspectsLetMoreRun(t *testing.T) {
	withCrashes(t, Traits{}, Options{Workers: 8}, func(t *testing.T, c *crashTest) {
		finish := c.deliver(0, "a", 2)
		c.deliver(0, "b", 2)
		c.deliver(0, "x", 1)
		c.deliver(0, "y", 1)
		assert.Equal(t, []string{"a=3", "a", "x=2", "x", "y=2", "y"}, c.happened())
		finish(Ack())
		for _, id := range []string{"c", "d", "e"} {
			c.deliver(0, id, 2)
		}
		assert.Equal(t, []string{"c=3", "c", "d=3", "d"}, c.happened())
	})
}

func TestMaxCrashes_DeadLettersAtTheLimit(t *testing.T) {
	withCrashes(t, Traits{}, Options{}, func(t *testing.T, c *crashTest) {
		c.deliver(0, "over", 5)
		<-time.After(crashPause)
		c.deliver(0, "last", 4)
		assert.Equal(t, []string{"last=5", "last"}, c.happened())
		settled := c.sources[0].session(1).settlements()
		require.Equal(t, []string{"over dead-letter"}, actions(settled))
		assert.ErrorIs(t, settled[0].Verdict.Cause, ErrCrashed)
		assert.ErrorContains(t, settled[0].Verdict.Cause, "was running when its process crashed")
	})
}

func TestMaxCrashes_NextSuspectAfterAHandler(t *testing.T) {
	for name, tc := range map[string]struct {
		outcome   Outcome
		settleErr error
		want      []string
	}{
		"waits for the ack":           {Ack(), errTest, nil},
		"starts after a lost session": {Ack(), ErrSessionLost, []string{"b=4", "b"}},
		"starts after a lost lease":   {Ack(), ErrLeaseLost, []string{"b=4", "b"}},
		"starts after a cancellation": {Ack(), ErrCancelled, []string{"b=4", "b"}},
		"does not wait while parked":  {Ack(), &RefusedError{}, []string{"b=4", "b"}},
		"starts during a retry delay": {RetryAfter(time.Minute, nil), nil, []string{"a=0", "b=4", "b"}},
	} {
		t.Run(name, func(t *testing.T) {
			withCrashes(t, Traits{}, Options{}, func(t *testing.T, c *crashTest) {
				c.sources[0].session(1).onSettle(failWith(tc.settleErr))
				finish := c.deliver(0, "a", 3)
				c.happened()
				finish(tc.outcome)
				c.deliver(1, "b", 3)
				assert.Equal(t, tc.want, c.happened())
			})
		})
	}
}

func TestMaxCrashes_CountIsNotStored(t *testing.T) {
	for want, tc := range map[string]struct {
		err    error
		notice NoticeKind
	}{"a snooze": {errTest, NoticeSettleFailed}, "a ack": {&RefusedError{}, NoticeRefused}} {
		withCrashes(t, Traits{Delay: DelayBySource}, Options{}, func(t *testing.T, c *crashTest) {
			c.storeErr = tc.err
			c.deliver(0, "a", 1)(Ack())
			assert.Equal(t, []string{want}, actions(c.sources[0].session(1).settlements()))
			assert.Len(t, c.seen.noticesOf(tc.notice), 1)
		})
	}
}

func TestMaxCrashes_SingleWorkerKeepsOrder(t *testing.T) {
	withCrashes(t, Traits{Sequential: true}, Options{}, func(t *testing.T, c *crashTest) {
		finish := c.deliver(0, "other", 3)
		c.deliver(1, "first", 2)(Ack())
		c.deliver(1, "second", 0)(Ack())
		assert.Equal(t, []string{"other=4", "other"}, c.happened())
		finish(Ack())
		<-time.After(2 * crashPause)
		assert.Equal(t, []string{"first=3", "first", "second"}, c.happened())

		c.deliver(0, "other", 3)
		c.deliver(1, "third", 2)
		c.deliver(1, "fourth", 0)
		require.NoError(t, c.Subscriptions()[1].Pause(t.Context()))
		assert.Equal(t, []string{"other=4", "other"}, c.happened())
	})
}

func TestMaxCrashes_SeparatesSuspectsInABatch(t *testing.T) {
	withCrashes(t, Traits{}, Options{BatchSize: 3, BatchWait: time.Hour}, func(t *testing.T, c *crashTest) {
		c.deliver(0, "a", 3)
		c.deliver(0, "b", 3)
		c.deliver(0, "c", 0)
		assert.Equal(t, []string{"a=4", "a", "c"}, c.happened())
	})
}

func TestMaxCrashes_InvalidSettings(t *testing.T) {
	valid := Options{MaxCrashes: 2, DeadLetter: "dead"}
	store := func(context.Context, *Delivery, int) error { return nil }
	for reason, tc := range map[string]struct {
		options Options
		traits  Traits
	}{
		"negative":     {options: Options{MaxCrashes: -1}},
		"too large":    {options: Options{MaxCrashes: 11}},
		"dead-letter":  {options: Options{MaxCrashes: 2}},
		"Lane":         {options: Options{MaxCrashes: 2, DeadLetter: "dead", Lane: func(*Delivery) string { return "" }}},
		"cannot count": {options: valid},
		"reorder":      {valid, Traits{Sequential: true, StoreCrashes: store}},
	} {
		synctest.Test(t, func(t *testing.T) {
			rt := new(Runtime)
			rt.HandleBatch(newFake("queue", tc.traits), func(context.Context, []*Delivery) []Outcome { return nil }, tc.options)
			var invalid *ConfigError
			require.ErrorAs(t, start(t, rt).wait(), &invalid)
			assert.Equal(t, "MaxCrashes", invalid.Setting)
			assert.Contains(t, invalid.Reason, reason)
		})
	}
}
