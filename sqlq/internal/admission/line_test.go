package admission

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A pool runs calls through a line, and records them.
type pool struct {
	*Line
	ctx   context.Context
	calls sync.WaitGroup

	mu            sync.Mutex // guards the fields below
	order         []Class
	running, peak int
}

// onPool runs a test on the fake clock. Calls that are still running are cancelled afterwards.
func onPool(t *testing.T, size, overflow int, test func(*testing.T, *pool)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		p := &pool{Line: New(func() int { return size }, overflow), ctx: ctx}
		defer p.calls.Wait()
		defer cancel()
		test(t, p)
	})
}

// start begins n calls, whose statements take the given time, and lets them arrive in order.
func (p *pool) start(n int, c Call, length time.Duration) {
	for range n {
		p.calls.Go(func() { p.run(p.ctx, c, length) })
		synctest.Wait()
	}
}

// run runs a call with one statement, and returns how long it has waited.
func (p *pool) run(ctx context.Context, c Call, length time.Duration) time.Duration {
	began := time.Now()
	ctx, leave := p.Enter(ctx, c, 0)
	defer leave()
	waited := time.Since(began)
	if ctx.Err() == nil {
		p.count(c.Class, 1)
		defer p.count(c.Class, -1)
		p.statement(ctx, length)
	}
	return waited
}

// statement reports whether a statement of the given length finishes.
func (p *pool) statement(ctx context.Context, length time.Duration) (finished bool) {
	s, err := p.Begin(ctx)
	if err != nil {
		return false
	}
	s.Connected()
	select {
	case <-time.After(length):
		finished = true
	case <-ctx.Done():
	}
	s.End(finished)
	return finished
}

func (p *pool) count(class Class, n int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.running += n
	p.peak = max(p.peak, p.running)
	if n > 0 {
		p.order = append(p.order, class)
	}
}

func (p *pool) seen() (order []Class, peak int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.order), p.peak
}

const (
	ms      = time.Millisecond
	forever = time.Hour
)

func TestLine_AdmitsFinishedWorkFirst(t *testing.T) {
	onPool(t, 1, 0, func(t *testing.T, p *pool) {
		for _, class := range []Class{App, Purge, Poll, Claim, Lease} {
			p.start(1, Call{Class: class}, ms)
		}
		p.calls.Wait()
		order, peak := p.seen()
		assert.Equal(t, []Class{App, Lease, Claim, Poll, Purge}, order)
		assert.Equal(t, 1, peak)
	})
}

func TestLine_StarvesNoClass(t *testing.T) {
	onPool(t, 1, 0, func(t *testing.T, p *pool) {
		p.start(100, Call{Class: Lease}, ms)
		for class := Claim; class < classCount; class++ {
			p.start(10, Call{Class: class}, ms)
		}
		p.calls.Wait()
		order, _ := p.seen()
		round := order[:rotateEvery*int(classCount)]
		for class := range classCount {
			assert.Contains(t, round, class)
		}
		others := slices.DeleteFunc(round, func(c Class) bool { return c == Lease })
		assert.Len(t, others, int(classCount)-1, "finished work keeps all other slots")
	})
}

func TestLine_GivesTheWholePoolToABacklog(t *testing.T) {
	onPool(t, 3, 0, func(t *testing.T, p *pool) {
		p.start(30, Call{Class: Claim, Table: "jobs"}, 2*time.Second)
		began := time.Now()
		p.calls.Wait()
		assert.Equal(t, 20*time.Second, time.Since(began))
	})
}

func TestLine_OverflowsOnlyForLeases(t *testing.T) {
	onPool(t, 2, 2, func(t *testing.T, p *pool) {
		p.start(3, Call{Class: Claim}, time.Second)
		p.start(3, Call{Class: Lease}, forever)
		order, _ := p.seen()
		assert.Equal(t, []Class{Claim, Claim, Lease, Lease}, order)
		time.Sleep(time.Second + ms)
		order, _ = p.seen()
		assert.ElementsMatch(t, []Class{Lease, Claim}, order[4:], "the additional connections do not count against the pool")
	})
}

func TestLine_RunsOnePollAndOneChoreAtATime(t *testing.T) {
	onPool(t, 16, 0, func(t *testing.T, p *pool) {
		for _, class := range []Class{Poll, Start, Chore, Purge} {
			p.start(20, Call{Class: class}, ms)
		}
		p.calls.Wait()
		_, peak := p.seen()
		assert.Equal(t, 2, peak)
	})
}

func TestLine_PassesAnOverdueChore(t *testing.T) {
	onPool(t, 16, 0, func(t *testing.T, p *pool) {
		p.start(2, Call{Class: Purge}, forever)
		assert.Equal(t, overdueAfter, p.run(p.ctx, Call{Class: Chore}, ms))
		time.Sleep(time.Minute)
		order, _ := p.seen()
		assert.Equal(t, []Class{Purge, Chore}, order, "purges never run concurrently")
	})
}

func TestLine_KeepsLateCallsOnHalfOfThePool(t *testing.T) {
	for class, want := range map[Class]int{Poll: 9, Chore: 8, Start: 16} {
		onPool(t, 16, 0, func(t *testing.T, p *pool) {
			p.start(100, Call{Class: class, Within: 10 * time.Second}, 200*ms)
			began := time.Now()
			p.calls.Wait()
			_, peak := p.seen()
			assert.Equal(t, want, peak, "class %d", class)
			assert.Less(t, time.Since(began), 5*time.Second)
		})
	}
}

func TestLine_LeavesASlotBesideALockedTable(t *testing.T) {
	onPool(t, 3, 0, func(t *testing.T, p *pool) {
		p.start(1, Call{Class: Poll, Table: "locked"}, forever)
		time.Sleep(overdueAfter)
		for _, class := range []Class{Poll, Lease, Claim, App} {
			p.start(3, Call{Class: class, Table: "locked"}, forever)
		}
		time.Sleep(time.Minute)
		assert.Zero(t, p.run(p.ctx, Call{Class: Poll, Table: "jobs"}, ms))
	})
}

func TestLine_LeavesASlotBesideBlockedPublishes(t *testing.T) {
	onPool(t, 3, 0, func(t *testing.T, p *pool) {
		p.start(5, Call{Class: App, Table: "jobs"}, forever)
		time.Sleep(time.Minute)
		assert.Zero(t, p.run(p.ctx, Call{Class: Lease, Table: "jobs"}, ms))
	})
}

func TestLine_NestsWithoutWaiting(t *testing.T) {
	onPool(t, 1, 0, func(t *testing.T, p *pool) {
		ctx, leave := p.Enter(p.ctx, Call{Class: Chore}, 0)
		defer leave()
		assert.Zero(t, p.run(p.As(ctx, Call{Class: App}), Call{Class: Poll}, ms))
	})
}

func TestLine_FreesTheSlotOfAStuckChore(t *testing.T) {
	onPool(t, 1, 0, func(t *testing.T, p *pool) {
		p.Enter(p.ctx, Call{Class: Chore}, time.Minute) // it never leaves
		assert.Equal(t, time.Minute, p.run(p.ctx, Call{Class: Lease}, ms))
	})
}

func TestLine_ForgetsACallerThatGivesUp(t *testing.T) {
	onPool(t, 1, 0, func(t *testing.T, p *pool) {
		p.start(1, Call{Class: App}, time.Second)
		ctx, cancel := context.WithTimeout(p.ctx, ms)
		defer cancel()
		_, err := p.Begin(ctx)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		assert.Equal(t, time.Second-ms, p.run(p.ctx, Call{Class: Purge}, ms))
	})
}

func TestLine_GivesUpOnlyIfTheServerAnswersNothing(t *testing.T) {
	onPool(t, 1, 0, func(t *testing.T, p *pool) {
		p.start(20, Call{Class: Poll}, 400*ms)
		ctx, leave := p.Enter(p.ctx, Call{Class: Poll}, 5*time.Second)
		require.NoError(t, ctx.Err())
		leave()

		p.start(1, Call{Class: App}, forever)
		began := time.Now()
		ctx, leave = p.Enter(p.ctx, Call{Class: Poll}, 5*time.Second)
		defer leave()
		assert.Equal(t, context.DeadlineExceeded, ctx.Err())
		assert.Equal(t, 5*time.Second, time.Since(began))
	})
}

func TestStatementTime_IsStretchedByASlowServer(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		length, most, patience time.Duration
		afterDeadline          bool
		want                   time.Duration
	}{
		"fast server":                     {3 * s, 20 * s, 8 * ms, false, 3 * s},
		"slow server":                     {3 * s, 20 * s, 16 * s, false, 16 * s},
		"very slow server":                {3 * s, 20 * s, 30 * s, false, 20 * s},
		"most does not shorten the limit": {3 * s, s, 16 * s, false, 3 * s},
		"fast server after the deadline":  {3 * s, 20 * s, 8 * ms, true, 8 * ms},
		"slow server after the deadline":  {3 * s, 20 * s, 16 * s, true, 16 * s},
	} {
		assert.Equal(t, c.want, statementTime(c.length, c.most, c.patience, c.afterDeadline), name)
	}
}

func TestLimit_StartsWithEachStatement(t *testing.T) {
	onPool(t, 1, 0, func(t *testing.T, p *pool) {
		p.start(30, Call{Class: Chore}, time.Second)
		ctx, leave := p.Enter(p.ctx, Call{Class: Chore}, 5*time.Second)
		defer leave()
		derived, cancel := context.WithCancel(ctx)
		defer cancel()
		for range 3 {
			require.True(t, p.statement(ctx, 4*time.Second))
		}
		assert.False(t, p.statement(derived, 6*time.Second))
		assert.Equal(t, context.DeadlineExceeded, ctx.Err())
		assert.Equal(t, context.DeadlineExceeded, derived.Err())
	})
}

func TestLimit_GrowsWhileTheServerIsSlow(t *testing.T) {
	onPool(t, 3, 0, func(t *testing.T, p *pool) {
		finishes := func() bool {
			ctx, leave := p.Enter(p.ctx, Call{Class: Chore}, 3*time.Second)
			defer leave()
			return p.statement(ctx, 10*time.Second)
		}
		p.start(1, Call{Class: Poll}, 2*time.Second)
		assert.True(t, finishes(), "the slowness began after the statement")
		for range 5 {
			p.run(p.ctx, Call{Class: Poll}, ms)
		}
		assert.False(t, finishes(), "the server has recovered")
	})
}

func TestLimit_LetsASlowStatementOutlastItsCallersDeadline(t *testing.T) {
	onPool(t, 3, 0, func(t *testing.T, p *pool) {
		p.run(p.ctx, Call{Class: Poll}, 2*time.Second)
		brief, cancel := context.WithTimeout(p.ctx, time.Second)
		defer cancel()
		ctx, leave := p.Enter(brief, Call{Class: Chore}, 0)
		defer leave()
		assert.True(t, p.statement(ctx, 2*time.Second))
		assert.False(t, p.statement(ctx, 2*time.Second))
		assert.Equal(t, context.DeadlineExceeded, ctx.Err())
	})
}

func TestResponsive_LastsFiveSeconds(t *testing.T) {
	onPool(t, 1, 0, func(t *testing.T, p *pool) {
		assert.False(t, p.Responsive())
		p.statement(p.ctx, ms)
		p.start(1, Call{Class: App}, forever)
		time.Sleep(responsiveFor - ms)
		assert.True(t, p.Responsive())
		time.Sleep(ms)
		assert.False(t, p.Responsive())
	})
}
