package settle

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// replicas are processes that share a queue with one message, whose handler runs until it is cancelled.
// The test chooses which process receives the message. They have the app's MaxCrashes.
type replicas struct {
	t         *testing.T
	all       []*replica
	published time.Time
	stored    int   // the message's count
	cause     error // of its dead letter
}

type replica struct {
	*running
	source *fakeSource
	seen   recorder
}

func withReplicas(t *testing.T, n int, test func(*testing.T, *replicas)) {
	synctest.Test(t, func(t *testing.T) {
		r := &replicas{t: t}
		for range n {
			r.all = append(r.all, r.start())
		}
		test(t, r)
		for _, p := range r.all {
			_ = p.stop()
		}
		assert.Zero(t, processSlots.taken, "slots after Run")
	})
}

func (r *replicas) start() *replica {
	p := new(replica)
	p.source = newFake("queue", Traits{Snoozes: true, Delay: DelayBySource, StoreCrashes: func(_ context.Context, _ *Delivery, n int) error {
		r.stored = n
		return nil
	}})
	rt := &Runtime{Observer: &p.seen}
	rt.Handle(p.source, func(ctx context.Context, _ *Delivery) Outcome {
		<-ctx.Done()
		return Retry(ctx.Err())
	}, Options{MaxCrashes: 3, DeadLetter: "dead"})
	p.running = start(r.t, rt)
	synctest.Wait()
	return p
}

func (p *replica) session() *fakeConsumer {
	opens, _, _ := p.source.counts()
	return p.source.session(opens)
}

// deliver gives the message to a process until it is not deferred. It returns nil for a dead letter.
func (r *replicas) deliver(to int) *Delivery {
	c := r.all[to].session()
	for {
		known := len(c.settlements())
		d := &Delivery{ID: "job", Attempt: 1, Crashes: r.stored, Published: r.published}
		c.incoming <- []*Delivery{d}
		<-time.After(crashPause)
		synctest.Wait()
		settled := c.settlements()[known:]
		if len(settled) == 0 {
			r.stored = max(r.stored, 1)
			return d
		}
		if v := settled[0].Verdict; v.Action == ActionDeadLetter {
			r.cause = v.Cause
			return nil
		}
	}
}

// cut ends the sessions of the processes, and waits for their next ones.
func cut(processes ...*replica) {
	for _, p := range processes {
		p.source.notify(Notice{Kind: NoticeLost})
	}
	<-time.After(2 * maxBackoff)
	synctest.Wait()
}

func (r *replicas) crash(i int) {
	cut(r.all[i])
	_ = r.all[i].stop()
	r.all[i] = r.start()
}

// inTurn gives the message to one process after the other, and interrupts each run. It returns the
// number of runs until the message is dead-lettered.
func (r *replicas) inTurn(interrupt func(process int, d *Delivery)) int {
	for runs := range 1000 {
		i := runs % len(r.all)
		d := r.deliver(i)
		if d == nil {
			return runs
		}
		interrupt(i, d)
	}
	require.Fail(r.t, "the message never ends")
	return 0
}

func (p *replica) loseLease(d *Delivery) {
	p.session().onSettle(failWith(ErrLeaseLost))
	p.source.notify(Notice{Kind: NoticeLeaseLost, Delivery: d})
	synctest.Wait()
	p.session().onSettle(nil)
}

func (p *replica) outlastOutage(length time.Duration) {
	p.source.notify(Notice{Kind: NoticeFailed, Err: errTest})
	<-time.After(length)
	p.source.notify(Notice{Kind: NoticeReceiving})
}

func TestMaxCrashes_LossesAreNoCrashes(t *testing.T) {
	ownSession := func(r *replicas, i int, _ *Delivery) { cut(r.all[i]) }
	allSessions := func(r *replicas, _ int, _ *Delivery) { cut(r.all...) }
	ownLease := func(r *replicas, i int, d *Delivery) { r.all[i].loseLease(d) }
	outage := func(r *replicas, i int, d *Delivery) {
		for _, p := range r.all {
			p.outlastOutage(shortestLease)
		}
		r.all[i].loseLease(d)
	}
	for _, tc := range []struct {
		name      string
		processes int
		interrupt func(*replicas, int, *Delivery)
		runs      int
	}{
		{"session", 1, ownSession, 30},
		{"lease", 1, ownLease, 30},
		{"session", 2, ownSession, 54},
		{"lease", 5, ownLease, 126},
		{"all sessions", 10, allSessions, 251},
		{"outage", 10, outage, 251},
	} {
		t.Run(fmt.Sprint(tc.name, "/", tc.processes), func(t *testing.T) {
			withReplicas(t, tc.processes, func(t *testing.T, r *replicas) {
				assert.Equal(t, tc.runs, r.inTurn(func(i int, d *Delivery) { tc.interrupt(r, i, d) }))
				assert.NotErrorIs(t, r.cause, ErrCrashed)
				assert.ErrorContains(t, r.cause, "the session or lease was lost whenever the message ran")
			})
		})
	}
}

func TestMaxCrashes_LossesMakeNoSuspect(t *testing.T) {
	withReplicas(t, 1, func(t *testing.T, r *replicas) {
		for range maxRefunds {
			require.NotNil(t, r.deliver(0))
			cut(r.all...)
		}
		assert.Empty(t, r.all[0].seen.noticesOf(NoticeSuspect))
	})
}

// No process can tell these losses from crashes. The manual states this limit.
func TestMaxCrashes_SingleLossesOfSixProcessesCount(t *testing.T) {
	withReplicas(t, 10, func(t *testing.T, r *replicas) {
		assert.Equal(t, 6, r.inTurn(func(i int, _ *Delivery) { cut(r.all[i]) }))
		assert.ErrorIs(t, r.cause, ErrCrashed)
		assert.ErrorContains(t, r.cause, "6 crashes, the last 3 with no other suspect running")
	})
}

func TestMaxCrashes_BoundAmongLosses(t *testing.T) {
	for name, tc := range map[string]struct {
		processes int
		before    func(r *replicas)        // the first delivery
		during    func(r *replicas, i int) // each run, before its crash
		crashes   int
	}{
		"no losses": {processes: 10, crashes: 6},
		"losses before each crash": {processes: 2, crashes: 5, during: func(r *replicas, i int) { // the first loss counts
			for range 5 {
				cut(r.all[i])
				require.NotNil(r.t, r.deliver(i))
			}
		}},
		"losses before the message was published": {processes: 10, crashes: 6, before: func(r *replicas) {
			r.cutAll(maxLosses)
			r.published = time.Now()
		}},
		"old losses": {processes: 10, crashes: 6, before: func(r *replicas) {
			r.cutAll(maxLosses)
			<-time.After(lossTTL)
		}},
		"short outages": {processes: 10, crashes: 6, before: func(r *replicas) {
			for range maxLosses {
				r.all[6].outlastOutage(shortestLease / 2)
			}
		}},
		"many leases in one outage": {processes: 10, crashes: 6, before: func(r *replicas) {
			c := r.all[6].session()
			c.onSettle(failWith(ErrLeaseLost))
			expired := deliveries("a", "b", "c", "d")
			c.incoming <- expired
			for _, d := range expired {
				<-time.After(time.Second)
				r.all[6].source.notify(Notice{Kind: NoticeLeaseLost, Delivery: d})
			}
			synctest.Wait()
			c.onSettle(nil)
		}},
		"two recent losses":           {processes: 10, crashes: 6, before: func(r *replicas) { r.cutAll(2) }},
		"three recent losses":         {processes: 10, crashes: 7, before: func(r *replicas) { r.cutAll(3) }},
		"many losses, few processes":  {processes: 3, crashes: 6, before: func(r *replicas) { r.cutAll(50) }},
		"many losses, many processes": {processes: 10, crashes: 10, before: func(r *replicas) { r.cutAll(50) }},
		"endless losses":              {processes: 2, crashes: 33, during: func(r *replicas, i int) { r.cutOther(i, 20) }},
	} {
		t.Run(name, func(t *testing.T) {
			withReplicas(t, tc.processes, func(t *testing.T, r *replicas) {
				if tc.before != nil {
					tc.before(r)
				}
				assert.Equal(t, tc.crashes, r.inTurn(func(i int, _ *Delivery) {
					if tc.during != nil {
						tc.during(r, i)
					}
					r.crash(i)
				}))
				assert.ErrorIs(t, r.cause, ErrCrashed)
			})
		})
	}
}

func (r *replicas) cutAll(times int) {
	for range times {
		cut(r.all...)
	}
}

func (r *replicas) cutOther(than, times int) {
	for range times {
		cut(r.all[1-than])
	}
}

func TestMaxCrashes_RedriveStartsAgain(t *testing.T) {
	withReplicas(t, 1, func(t *testing.T, r *replicas) {
		for range 2 {
			assert.Equal(t, 30, r.inTurn(func(int, *Delivery) { cut(r.all...) }))
			r.stored = 0
		}
	})
}

func TestMaxCrashes_DuplicatesShareTheirRefunds(t *testing.T) {
	withReplicas(t, 1, func(t *testing.T, r *replicas) {
		other := suspectCrashes // the count of the duplicate
		runs := r.inTurn(func(int, *Delivery) {
			cut(r.all...)
			r.stored, other = other, r.stored
		})
		assert.LessOrEqual(t, runs, 2*30)
		assert.NotErrorIs(t, r.cause, ErrCrashed)
	})
}

func TestSurvivals_RefundOnlyTheSameRun(t *testing.T) {
	body := func(last byte) []byte { return append(make([]byte, keyBodyBytes), last) }
	var s survivals
	s.noteStart(&Delivery{Body: body(0), Crashes: 1, state: deliveryState{sess: new(session)}})
	assert.True(t, s.count(&Delivery{Body: body(0), Crashes: 2}, 3).refunded)
	for name, other := range map[string]*Delivery{
		"id": {Body: body(0), ID: "a"}, "key": {Body: body(0), Key: "a"}, "type": {Body: body(0), Type: "a"},
		"body": {Body: body(1)}, "attempt": {Body: body(0), Attempt: 2}, "snoozes": {Body: body(0), Snoozes: 1},
	} {
		other.Crashes = 2
		assert.False(t, s.count(other, 3).refunded, name)
	}
}

func TestSurvivals_AreBounded(t *testing.T) {
	const prefetch = maxHistory + 1000
	sess := &session{traits: Traits{Prefetch: prefetch}}
	numbered := func(i, crashes int) *Delivery {
		return &Delivery{ID: fmt.Sprint(i), Crashes: crashes, state: deliveryState{sess: sess}}
	}
	var s survivals
	for i := range 3 * prefetch {
		s.noteStart(numbered(i, 1))
		s.noteLoss(time.Now())
	}
	assert.Len(t, s.losses, maxLosses)
	assert.Zero(t, s.count(numbered(prefetch-1, 2), 3).losses)
	assert.EqualValues(t, 1, s.count(numbered(prefetch, 2), 3).losses)
}
