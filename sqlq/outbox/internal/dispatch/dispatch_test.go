package dispatch

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A script drives a dispatcher with two lanes and batches of four.
type script struct {
	*Dispatcher
	now time.Time
	ids int
}

func newScript(queues ...string) *script {
	return &script{now: time.Unix(1e9, 0), Dispatcher: New(Config{
		Lanes: 2, Batch: 4, Bytes: 100, PublishTimeout: 16 * time.Second, MaxBackoff: 10 * time.Second, Lease: 30 * time.Second,
		Separate: true, Queues: queues,
	})}
}

// add adds n records without a key.
func (s *script) add(to string, n int) *Batch {
	records := make([]*Record, n)
	for i := range records {
		s.ids++
		records[i] = &Record{ID: fmt.Sprint(s.ids), To: to, Size: 1}
	}
	return s.Add(records, s.now)
}

// answer lets time pass, and then gives all records of some calls one result. It returns their number.
func (s *script) answer(calls []*Call, after time.Duration, k Kind) (records int) {
	s.now = s.now.Add(after)
	for _, call := range calls {
		results := make([]Result, len(call.Records))
		for i := range results {
			if results[i].Kind = k; k != Accepted {
				results[i].Err = errors.New("failed")
			}
		}
		s.Finish(call, results, s.now)
		records += len(results)
	}
	return records
}

// send adds one record, answers it and returns its verdict.
func (s *script) send(to string, after time.Duration, k Kind) Verdict {
	b := s.add(to, 1)
	s.answer(s.Start(s.now), after, k)
	finished, _ := s.Leave(b, s.now)
	return finished[0].Verdict
}

func TestWindow_GrowsFromOneProbeAfterATimeout(t *testing.T) {
	s := newScript("reports")
	s.send("reports", s.PublishTimeout, Timeout)
	s.add("reports", 40)
	var sizes []int
	for range 5 {
		sizes = append(sizes, s.answer(s.Start(s.now), time.Millisecond, Accepted))
	}
	assert.Equal(t, []int{1, 2, 4, 8, 8}, sizes)
}

func TestWindow_ShrinksBeforeCallsTimeOut(t *testing.T) {
	s := newScript("reports")
	s.add("reports", 40)
	s.answer(s.Start(s.now), time.Millisecond, Accepted)
	require.Equal(t, 8, s.answer(s.Start(s.now), 12*time.Second, Accepted))
	assert.Less(t, s.answer(s.Start(s.now), 0, Accepted), 8)
}

func TestLeave_SpreadsTheBacklogOfASickDestination(t *testing.T) {
	s := newScript("emails", "reports")
	first := s.add("reports", 4)
	s.Start(s.now)
	_, ok := s.Leave(first, s.now)
	require.False(t, ok, "the call is not late yet")
	s.now = s.now.Add(Patience)
	_, ok = s.Leave(first, s.now)
	require.True(t, ok)

	var deferred []*Record
	for range 1001 {
		b := s.add("reports", 4)
		require.Empty(t, s.Start(s.now))
		finished, ok := s.Leave(b, s.now)
		require.True(t, ok)
		deferred = append(deferred, finished...)
	}
	require.Len(t, deferred, 4000, "one more batch stays in memory")
	assert.Equal(t, Verdict{Action: Defer, Delay: time.Second}, deferred[0].Verdict)
	assert.InDelta(t, 3, deferred[3999].Verdict.Delay.Seconds(), 0.01)
}

func TestLeave_WaitsWhileVerdictsAreNotSaved(t *testing.T) {
	s := newScript("emails", "reports")
	s.send("reports", 0, Missing)
	for _, want := range []bool{true, false} {
		b := s.add("reports", 4)
		calls := s.Start(s.now)
		_, ok := s.Leave(b, s.now)
		assert.Equal(t, want, ok)
		s.answer(calls, 0, Missing)
	}
	assert.Len(t, s.TakeFinished(), 4)
}

func TestSaved_SpreadsABacklogFurtherOnASlowDatabase(t *testing.T) {
	s := newScript("emails", "reports")
	s.Saved(4, 4*time.Second)
	first := s.send("reports", 0, Busy)
	assert.Equal(t, first.Delay+2*time.Second, s.send("reports", 0, Busy).Delay)
}

func TestLeave_WaitsIfNoOtherDestinationIsKnown(t *testing.T) {
	s := newScript()
	b := s.add("reports", 12)
	s.Start(s.now)
	_, ok := s.Leave(b, s.now.Add(holdBackoffs*s.MaxBackoff))
	assert.False(t, ok)
	finished, ok := s.Leave(b, s.now.Add(holdBackoffs*s.MaxBackoff+1))
	assert.True(t, ok)
	assert.Len(t, finished, 4)
}

func TestTimeout_CountsOnlyAfterAConfirmThatPrecedesItsCall(t *testing.T) {
	s := newScript("emails", "reports")
	s.send("emails", 0, Accepted)
	assert.Equal(t, Defer, s.send("reports", s.PublishTimeout, Timeout).Action)

	b := s.add("reports", 1)
	lost := s.Start(s.now)
	s.send("emails", time.Second, Accepted) // the outage ends
	s.answer(lost, s.PublishTimeout, Timeout)
	finished, _ := s.Leave(b, s.now)
	assert.Equal(t, Defer, finished[0].Verdict.Action)

	assert.Equal(t, Park, s.send("reports", s.PublishTimeout, Timeout).Action)
	s.send("emails", s.PublishTimeout, Timeout)
	assert.Equal(t, Defer, s.send("reports", 0, Timeout).Action, "nothing works any more")
}

func TestDestinations_AreLimitedAndIncludeThoseThatFail(t *testing.T) {
	s := newScript()
	for i := range 1000 {
		s.send(fmt.Sprint("healthy", i), 0, Accepted)
	}
	assert.Len(t, s.destinations, firstDestinations)
	for i := range 1000 {
		s.send(fmt.Sprint("missing", i), s.PublishTimeout/10, Missing)
	}
	assert.Contains(t, s.destinations, "missing999")
	assert.Len(t, s.destinations, maxDestinations)
}

func TestBusy_CountsForADestinationThatHadNoEntry(t *testing.T) {
	s := newScript()
	for i := range firstDestinations {
		s.send(fmt.Sprint("healthy", i), 0, Accepted)
	}
	require.Equal(t, Defer, s.send("reports", 0, Busy).Action)
	s.now = s.now.Add(time.Second)
	assert.Equal(t, Park, s.send("reports", 0, Busy).Action)
}

func TestWindow_IsDividedAmongSlowCalls(t *testing.T) {
	s := newScript("reports")
	s.add("reports", 40)
	s.answer(s.Start(s.now), 12*time.Second, Accepted)
	assert.Len(t, s.Start(s.now), s.Lanes)
}

func TestFailures_KeepTheNewestWhenFull(t *testing.T) {
	var e evidence
	for n := range maxFailures + 10 {
		id := fmt.Sprint(n)
		require.Same(t, e.failureOf(id), e.failures[id])
	}
	assert.Len(t, e.failures, maxFailures)
}

func TestStop_ReleasesTheRecordsThatWereNotConfirmed(t *testing.T) {
	s := newScript("reports")
	b := s.add("reports", 6)
	calls := s.Start(s.now)
	s.Stop()
	assert.False(t, s.Ended())
	s.answer(calls, 0, Unavailable)
	assert.True(t, s.Ended())
	finished, _ := s.Leave(b, s.now)
	require.Len(t, finished, 6)
	for _, r := range finished {
		assert.Equal(t, Release, r.Verdict.Action)
	}
}

func TestPause_EndsWhenOtherDestinationsMayWork(t *testing.T) {
	s := newScript("emails", "reports")
	s.send("reports", 0, Unreachable)
	assert.Zero(t, s.Pause(s.now.Add(s.MaxBackoff)))

	s = newScript()
	s.send("reports", 0, Unreachable)
	assert.Equal(t, s.MaxBackoff, s.Pause(s.now.Add(s.MaxBackoff)))
	assert.Equal(t, minPause, s.Pause(s.now.Add(holdBackoffs*s.MaxBackoff)))
}

func TestLeave_DefersNoBurstAfterOneLateCall(t *testing.T) {
	s := newScript("emails", "reports")
	s.send("reports", 3*time.Second, Accepted)
	b := s.add("reports", 40)
	s.Start(s.now)
	_, ok := s.Leave(b, s.now)
	require.False(t, ok)
	deferred, ok := s.Leave(b, s.now.Add(Patience))
	assert.True(t, ok, "this call is late too")
	assert.NotEmpty(t, deferred)
}

func TestLeave_DefersABacklogLongerAsTheOutageLasts(t *testing.T) {
	longest := func(outage time.Duration, backlog int) (delay time.Duration) {
		s := newScript("emails", "reports")
		s.send("reports", 0, Unreachable)
		s.now = s.now.Add(outage)
		for range backlog {
			deferred, _ := s.Leave(s.add("reports", 1), s.now)
			for _, r := range deferred {
				delay = max(delay, r.Verdict.Delay)
			}
		}
		return delay
	}
	assert.InDelta(t, 1, longest(0, 100).Seconds(), 0.1)
	assert.InDelta(t, 30, longest(20*time.Second, 100).Seconds(), 0.1)
	assert.InDelta(t, 60, longest(time.Hour, 100).Seconds(), 0.1)
	assert.Equal(t, 10*time.Second, longest(time.Hour, 9), "a small backlog needs no more than MaxBackoff")
}
