package sqltest

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/engine"
)

// Lives checks that table jobs, however its database and its session are set up, does what every queue does: what is published comes as it was, each outcome
// comes true, and nothing is left.
func Lives(t *testing.T, db *engine.Database, q *engine.Queue) {
	const each = 4
	var msgs []settle.Message
	for i := range each {
		for _, ends := range []string{"ack", "retry", "dead"} {
			msgs = append(msgs, settle.Message{Body: fmt.Appendf(nil, `%s %d: it's "a" \ 'b' || ?`, ends, i), Key: `k'"\` + fmt.Sprint(i), Headers: settle.Headers{"a'": `"\`}})
		}
	}
	msgs = append(msgs, settle.Message{Body: []byte("retry with nothing beside the body")})
	require.NoError(t, q.Publish(t.Context(), msgs...))
	var mu sync.Mutex // guards seen
	seen := make(map[string]int)
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			mu.Lock()
			defer mu.Unlock()
			seen[d.Key+string(d.Body)+fmt.Sprint(d.Headers["a'"])]++
			switch ends, _, _ := strings.Cut(string(d.Body), " "); {
			case ends == "dead":
				return settle.DeadLetter(fmt.Errorf(`it's "odd" \ %s`, d.Key))
			case ends == "retry" && d.Attempt == 1:
				return settle.RetryAfter(time.Millisecond, nil)
			}
			return settle.Ack()
		}, settle.Options{Workers: 2, MaxAttempts: 3, DeadLetter: "main.dead"})
	})
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.Equal(t, each, One[int](t, db, "SELECT count(*) FROM jobs"), "the dead letters")
	for _, m := range msgs {
		times := 1
		if strings.HasPrefix(string(m.Body), "retry") {
			times = 2
		}
		assert.Equal(t, times, seen[m.Key+string(m.Body)+fmt.Sprint(m.Headers["a'"])], "%s", m.Body)
	}
}

// Regains checks that a consumer of theirs outlives what take takes from its role: that is told, and work goes on after give. db and q are another's.
func Regains(t *testing.T, db *engine.Database, q settle.Publisher, theirs settle.Source, take, give func()) {
	var refused atomic.Bool
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = Notices(func(n settle.Notice) { refused.Store(refused.Load() || n.Err != nil) })
		rt.Handle(theirs, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 2})
	})
	Publish(t, q, "a", "b", "c")
	Eventually(t, db, 0, Queued)
	refused.Store(false)
	take()
	Publish(t, q, "d", "e", "f")
	require.Eventually(t, refused.Load, Deadline, 10*time.Millisecond, "it is told")
	give()
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
}

// KeepsWork checks that handlers of theirs lose nothing of what they have in hand while the database refuses its claims from take to give: each message
// of table jobs is handled once, though its first attempt is the last. Without give claims go on by themselves. db and q are another's.
func KeepsWork(t *testing.T, db *engine.Database, q settle.Publisher, theirs *engine.Queue, take, give func()) {
	t.Helper()
	begun := make(chan string, 10)
	ends := make(map[string]context.Context)
	end := make(map[string]context.CancelFunc)
	for _, body := range []string{"a", "b", "c"} {
		ends[body], end[body] = context.WithCancel(t.Context())
	}
	var cut atomic.Bool
	var sub *settle.Subscription
	stop := Serve(t, func(rt *settle.Runtime) {
		sub = rt.Handle(theirs, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			begun <- string(d.Body)
			select {
			case <-ends[string(d.Body)].Done():
			case <-ctx.Done():
				cut.Store(true)
			}
			return settle.Ack()
		}, settle.Options{Workers: 3, MaxAttempts: 1, DeadLetter: "main.dead"})
	})
	begins := func(want ...string) {
		t.Helper()
		got := make([]string, len(want))
		for i := range got {
			select {
			case got[i] = <-begun:
			case <-time.After(Deadline):
				require.Fail(t, "no handler begins", "%v", sub.Status().Err)
			}
		}
		require.ElementsMatch(t, want, got)
	}
	Publish(t, q, "a", "b")
	begins("a", "b")
	take()
	if give != nil {
		is := func(state settle.State) func() bool { return func() bool { return sub.Status().State == state } }
		require.Eventually(t, is(settle.StateRefused), Deadline, time.Millisecond)
		if Leased(theirs.Table()) { // else what cannot be settled is put off
			end["a"]()
		}
		give()
		require.Eventually(t, is(settle.StateOpen), Deadline, time.Millisecond)
	}
	end["a"]()
	Publish(t, q, "c")
	begins("c")
	end["b"]()
	end["c"]()
	Eventually(t, db, 0, "SELECT count(*) FROM jobs")
	require.NoError(t, stop())
	assert.False(t, cut.Load(), "the context of a handler ended")
	assert.Empty(t, begun, "a message came again")
}

// Notices is an observer of notices alone.
type Notices func(settle.Notice)

func (Notices) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }
func (Notices) Settled(context.Context, settle.Settled)                          {}
func (f Notices) Noticed(n settle.Notice)                                        { f(n) }

// TakesNoAcks checks that little work is done while the database lets a consumer of theirs claim rows of table jobs and acknowledge none: that is told with the
// remedy, and once give has been called each message ends as its handler said. db and q are another's.
func TakesNoAcks(t *testing.T, db *engine.Database, q settle.Publisher, theirs *engine.Queue, take, give func()) {
	const all = 300
	var begun, told atomic.Int64
	var rt *settle.Runtime
	stop := Serve(t, func(r *settle.Runtime) {
		rt = r
		rt.Observer = Notices(func(n settle.Notice) {
			if n.Kind == settle.NoticeFailed {
				told.Add(1)
			}
		})
		rt.Handle(theirs, func(context.Context, *settle.Delivery) settle.Outcome {
			begun.Add(1)
			return settle.Ack()
		}, settle.Options{Workers: 4, MaxAttempts: 1, DeadLetter: "main.dead"})
	})
	Publish(t, q, "a")
	Eventually(t, db, 0, Queued)
	take()
	Publish(t, q, make([]string, all)...)
	require.Eventually(t, func() bool { return told.Load() > 3 }, Deadline, time.Millisecond, "it is tried on")
	assert.Less(t, begun.Load(), int64(all*2/3), "only what was claimed before it was known")
	now := rt.Status()[0]
	assert.Equal(t, settle.StateRefused, now.State)
	var config *settle.ConfigError
	if assert.ErrorAs(t, now.Err, &config) {
		assert.NotEmpty(t, config.Fix)
	}
	give()
	Eventually(t, db, 0, "SELECT count(*) FROM jobs") // nor is one a dead letter
	assert.Equal(t, settle.StateOpen, rt.Status()[0].State)
	require.NoError(t, stop())
	if Leased(theirs.Table()) {
		assert.EqualValues(t, 1+all, begun.Load(), "no handler runs again for that")
	}
}

// HasFewConnections checks that a consumer of theirs, whose server lets it have so few connections, works with those as well as it can, whatever its handlers take:
// nothing in work is lost, its state is open, and only the limit is told. db and q are another's.
func HasFewConnections(t *testing.T, db *engine.Database, q settle.Publisher, theirs *engine.Queue, few int) {
	const all = 100
	Publish(t, q, make([]string, all)...)
	var begun, limited atomic.Int64
	end := make(chan struct{})
	var sub *settle.Subscription
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = Notices(func(n settle.Notice) {
			switch n.Kind {
			case settle.NoticeOpened, settle.NoticeDrained:
			case settle.NoticeWeakened:
				limited.Add(1)
			default:
				assert.Fail(t, n.Kind.String(), "%v", n.Err)
			}
		})
		sub = rt.Handle(theirs, func(context.Context, *settle.Delivery) settle.Outcome {
			begun.Add(1)
			<-end
			return settle.Ack()
		}, settle.Options{Workers: 2 * few})
	})
	keeps := !Leased(theirs.Table()) // each delivery its connection
	require.Eventually(t, func() bool { return begun.Load() >= int64(few) && (limited.Load() > 2 || !keeps) }, Deadline, time.Millisecond)
	assert.Equal(t, settle.StateOpen, sub.Status().State)
	close(end)
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.EqualValues(t, all, begun.Load())
}
