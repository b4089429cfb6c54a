package sqlite

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// After its pause, the breaker probes with a different message, so that one bad message cannot keep
// it open. A FIFO queue retries the same message to keep the key's order.
func TestABreakerTriesAnotherMessage(t *testing.T) {
	t.Parallel()
	fifo := sqlq.Standard("jobs", "main")
	fifo.FIFO = true
	fifo.Priority = ""
	for _, c := range []struct {
		name  string
		table sqlq.Table
		want  []string
	}{
		{"recommended", sqlq.Standard("jobs", "main"), []string{"bad", "b"}},
		{"no RetryAfter", sqltest.TableWithoutDelay(sqlq.Lease{}), []string{"bad", "b"}},
		{"FIFO", fifo, []string{"bad", "bad", "b"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			q := newQueue(t, openFile(t, Options{}), c.table)
			for _, body := range []string{"bad", "b"} {
				require.NoError(t, q.Publish(t.Context(), settle.Message{Key: "one", Body: []byte(body)}))
			}
			handled := make(chan string, 100)
			var sub *settle.Subscription
			stop := sqltest.Serve(t, func(rt *settle.Runtime) {
				failed := false
				sub = rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
					handled <- string(d.Body)
					if failed {
						return settle.Ack()
					}
					failed = true
					return settle.Retry(nil)
				}, settle.Options{MaxAttempts: 20, DeadLetter: "main.dead", Breaker: settle.Breaker{After: 1, Pause: time.Hour}})
			})
			// On a slow machine, the failed message would be due again by the time that a short pause has ended.
			require.Eventually(t, func() bool { return sub.Status().State == settle.StatePaused }, sqltest.Deadline, time.Millisecond)
			sub.Resume()
			var got []string
			for range c.want {
				select {
				case body := <-handled:
					got = append(got, body)
				case <-time.After(sqltest.Deadline):
					require.FailNow(t, "nothing more is handled", "after %v", got)
				}
			}
			assert.Equal(t, c.want, got)
			assert.NoError(t, stop())
		})
	}
}
