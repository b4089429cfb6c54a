package jobtest_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

var (
	said    = job.DefineMailbox[int]("said")
	stopped = job.DefineSignal[bool]("stopped")
)

func runnerOf(t *testing.T, handler func(context.Context) (int, error), settings ...job.Setting) *jobtest.Runner {
	typ := job.Define[string]("waits", settings...).Returns[int]()
	router := new(job.Router)
	router.Use(said, stopped)
	typ.Work(router, func(ctx context.Context, _ string, _ *settle.Delivery) (int, error) { return handler(ctx) })
	return jobtest.NewRunner(t, router.Handler(), typ, "")
}

// sums adds the messages, and 1,000 for each hour without one, until it is stopped.
func sums(ctx context.Context) (int, error) {
	return job.Loop(ctx, "sum", 0, func(ctx context.Context, sum int) (int, bool, error) {
		var n *int
		var stop *bool
		err := job.First(ctx, "next", time.Hour, said.Into(&n), stopped.Into(&stop))
		switch {
		case n != nil:
			sum += *n
		case stop == nil:
			sum += 1000
		}
		return sum, stop == nil, err
	})
}

func TestRunner_DeliversMessagesAndSignalsInTurn(t *testing.T) {
	r := runnerOf(t, sums)
	r.SendMessage(said, 1)
	r.InterruptDuring("next")
	r.InterruptAfter("next")
	r.SendMessage(said, 1)
	require.Equal(t, settle.ActionSnooze, r.RunAll().Action())
	r.Advance(time.Hour + time.Second)
	r.SendMessage(said, 20)
	r.Send(stopped, true)
	r.Send(stopped, true)
	r.SendMessage(said, 300)
	require.Equal(t, settle.ActionAck, r.RunAll().Action())
	assert.Equal(t, 1022, jobtest.Result[int](r))
	assert.Equal(t, []string{"said"}, r.Unread())
}

func TestFirst_BillsTheMonthsThatWereDueBeforeACancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const month = 30 * 24 * time.Hour
		start := time.Now()
		r := runnerOf(t, func(ctx context.Context) (int, error) {
			return job.Loop(ctx, "months", 0, func(ctx context.Context, billed int) (int, bool, error) {
				var stop *bool
				due := start.Add(time.Duration(billed+1) * month)
				if err := job.First(ctx, "month", time.Until(due), stopped.Into(&stop)); err != nil || stop != nil {
					return billed, false, err
				}
				return billed + 1, true, nil
			})
		})
		r.RunAll()
		time.Sleep(month)
		assert.Equal(t, month, r.RunAll().Delay(), "it waits for the second month")
		time.Sleep(3*month + time.Hour) // no worker runs
		r.Send(stopped, true)
		require.Equal(t, settle.ActionAck, r.RunAll().Action())
		assert.Equal(t, 4, jobtest.Result[int](r))
	})
}

func TestFirst_RejectsMisuse(t *testing.T) {
	var stop *bool
	first := func(name string, cases ...job.Case) func(context.Context) error {
		return func(ctx context.Context) error { return job.First(ctx, name, time.Hour, cases...) }
	}
	await := func(ctx context.Context) error {
		_, _, err := stopped.Await(ctx, time.Hour)
		return err
	}
	then := func(a, b func(context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error { return errors.Join(a(ctx), b(ctx)) }
	}
	var one, two *bool
	round := stopped.For("unsent")
	many := make([]job.Case, 101)
	for i := range many {
		many[i] = stopped.For(strconv.Itoa(i)).Into(&stop)
	}
	for name, test := range map[string]struct {
		handler func(context.Context) error
		want    string
	}{
		"no case":           {first("wait"), "has 0 cases"},
		"too many cases":    {first("wait", many...), "has 101 cases"},
		"no target":         {first("wait", stopped.Into(nil)), "no target"},
		"one case twice":    {first("wait", stopped.Into(&stop), stopped.Into(&stop)), "twice"},
		"undeclared":        {first("wait", job.DefineMailbox[bool]("stopped").Into(&stop)), "does not serve"},
		"the signal's name": {first("stopped", stopped.Into(&stop)), "a name that no signal has"},
		"First after First": {then(first("a", stopped.Into(&stop)), first("b", stopped.Into(&stop))), "each signal once"},
		"Await after First": {then(first("a", stopped.Into(&stop)), await), "each signal once"},
		"First after Await": {then(await, first("b", stopped.Into(&stop))), "each signal once"},
		"in parallel Firsts": {func(ctx context.Context) error {
			return job.Parallel(ctx, first("a", round.Into(&one)), first("b", round.Into(&two)))
		}, "each signal once"},
	} {
		t.Run(name, func(t *testing.T) {
			r := runnerOf(t, func(ctx context.Context) (int, error) { return 0, test.handler(ctx) })
			r.Send(stopped, true)
			o := r.RunAll()
			assert.Equal(t, settle.ActionDeadLetter, o.Action())
			assert.ErrorContains(t, o.Cause(), test.want)
		})
	}
}

func TestVersionOf_IsThatOfTheFirstRun(t *testing.T) {
	version := func(ctx context.Context) (int, error) { return job.VersionOf(ctx), nil }
	for begunBy, want := range map[int]int{0: 3, 1: 1, 2: 2} {
		r := runnerOf(t, version, job.Version(3))
		if begunBy > 0 {
			r.SetVersion(begunBy)
		}
		require.Equal(t, settle.ActionAck, r.Run().Action())
		assert.Equal(t, want, jobtest.Result[int](r))
	}
	r := runnerOf(t, version)
	r.SetVersion(2)
	assert.Equal(t, settle.ActionSnooze, r.Run().Action(), "although the handler has returned nil")
	r = runnerOf(t, func(context.Context) (int, error) { panic("a handler without steps has started") }, job.Version(1))
	r.SetVersion(2)
	assert.Equal(t, settle.ActionSnooze, r.Run().Action())
	assert.Panics(t, func() { job.Define[string]("waits", job.Version(0)) })
}
