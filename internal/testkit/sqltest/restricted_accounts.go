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

// SmokeTest is a smoke test of the table jobs, for unusual database and session settings. Messages
// with quotes and backslashes must arrive unchanged, acks, retries and dead-lettering must work,
// and the queue must end up empty.
func SmokeTest(t *testing.T, db *engine.Database, q *engine.Queue) {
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

// RecoversAfterRevoke checks that a consumer of restricted survives the loss of a privilege. It
// must report an error after revoke, and resume after grant. db and q use another account.
func RecoversAfterRevoke(t *testing.T, db *engine.Database, q settle.Publisher, restricted settle.Source, revoke, grant func()) {
	AllowFallbacks(t) // the fault may end between a group and its parts
	var refused atomic.Bool
	stop := Serve(t, func(rt *settle.Runtime) {
		rt.Observer = Notices(func(n settle.Notice) { refused.Store(refused.Load() || n.Err != nil) })
		rt.Handle(restricted, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: 2})
	})
	Publish(t, q, "a", "b", "c")
	Eventually(t, db, 0, Queued)
	refused.Store(false)
	revoke()
	Publish(t, q, "d", "e", "f")
	require.Eventually(t, refused.Load, Deadline, 10*time.Millisecond, "the missing privilege was not reported")
	grant()
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
}

// KeepsInFlightWork checks that running handlers of restricted are not interrupted while the database
// rejects claims, between revoke and grant. Each message must be handled once, with a MaxAttempts
// of 1. If grant is nil, claims must recover without help. db and q use another account.
func KeepsInFlightWork(t *testing.T, db *engine.Database, q settle.Publisher, restricted *engine.Queue, revoke, grant func()) {
	t.Helper()
	AllowFallbacks(t) // the fault may end between a group and its parts
	begun := make(chan string, 10)
	ends := make(map[string]context.Context)
	end := make(map[string]context.CancelFunc)
	for _, body := range []string{"a", "b", "c"} {
		ends[body], end[body] = context.WithCancel(t.Context())
	}
	var cut atomic.Bool
	var sub *settle.Subscription
	stop := Serve(t, func(rt *settle.Runtime) {
		sub = rt.Handle(restricted, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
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
				require.Fail(t, "no handler started", "%v", sub.Status().Err)
			}
		}
		require.ElementsMatch(t, want, got)
	}
	Publish(t, q, "a", "b")
	begins("a", "b")
	revoke()
	if grant != nil {
		is := func(state settle.State) func() bool { return func() bool { return sub.Status().State == state } }
		require.Eventually(t, is(settle.StateRefused), Deadline, time.Millisecond)
		if Leased(restricted.Table()) { // other forms defer a message that they cannot settle
			end["a"]()
		}
		grant()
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
	assert.Empty(t, begun, "a message was redelivered")
}

// Notices adapts a function to a settle.Observer that receives only notices.
type Notices func(settle.Notice)

func (Notices) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }
func (Notices) Settled(context.Context, settle.Settled)                          {}
func (f Notices) Noticed(n settle.Notice)                                        { f(n) }

// StopsClaimingWhenAcksFail checks that a consumer of restricted stops claiming when the database
// allows claims but rejects every ack. Its status must suggest a fix. After grant, every message
// must be acked. db and q use another account.
func StopsClaimingWhenAcksFail(t *testing.T, db *engine.Database, q settle.Publisher, restricted *engine.Queue, revoke, grant func()) {
	AllowFallbacks(t) // the fault may end between a group and its parts
	const all = 300
	var begun, failures atomic.Int64
	var rt *settle.Runtime
	stop := Serve(t, func(r *settle.Runtime) {
		rt = r
		rt.Observer = Notices(func(n settle.Notice) {
			if n.Kind == settle.NoticeFailed {
				failures.Add(1)
			}
		})
		rt.Handle(restricted, func(context.Context, *settle.Delivery) settle.Outcome {
			begun.Add(1)
			return settle.Ack()
		}, settle.Options{Workers: 4, MaxAttempts: 1, DeadLetter: "main.dead"})
	})
	Publish(t, q, "a")
	Eventually(t, db, 0, Queued)
	revoke()
	Publish(t, q, make([]string, all)...)
	require.Eventually(t, func() bool { return failures.Load() > 3 }, Deadline, time.Millisecond, "the failed acks should be retried")
	assert.Less(t, begun.Load(), int64(all*2/3), "claims should stop once acks keep failing")
	// The delivery of a trial claim clears the failure until the next Receive reports it again.
	var now settle.Status
	require.Eventually(t, func() bool {
		now = rt.Status()[0]
		return now.State == settle.StateRefused
	}, Deadline, time.Millisecond, "the status should report the failed acks")
	var config *settle.ConfigError
	if assert.ErrorAs(t, now.Err, &config) {
		assert.NotEmpty(t, config.Fix)
	}
	grant()
	Eventually(t, db, 0, "SELECT count(*) FROM jobs") // including dead letters
	assert.Equal(t, settle.StateOpen, rt.Status()[0].State)
	require.NoError(t, stop())
	if Leased(restricted.Table()) {
		assert.EqualValues(t, 1+all, begun.Load(), "a failed ack should not rerun the handler")
	}
}

// WorksWithConnectionLimit runs a consumer of restricted, whose account is limited to maxConns
// connections, with twice as many workers. The subscription must stay open, handle each message
// once, and report no problem except the limit. db and q use another account.
func WorksWithConnectionLimit(t *testing.T, db *engine.Database, q settle.Publisher, restricted *engine.Queue, maxConns int) {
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
		sub = rt.Handle(restricted, func(context.Context, *settle.Delivery) settle.Outcome {
			begun.Add(1)
			<-end
			return settle.Ack()
		}, settle.Options{Workers: 2 * maxConns})
	})
	keeps := !Leased(restricted.Table()) // each delivery holds a connection
	require.Eventually(t, func() bool { return begun.Load() >= int64(maxConns) && (limited.Load() > 2 || !keeps) }, Deadline, time.Millisecond)
	assert.Equal(t, settle.StateOpen, sub.Status().State)
	close(end)
	Eventually(t, db, 0, Queued)
	require.NoError(t, stop())
	assert.EqualValues(t, all, begun.Load())
}
