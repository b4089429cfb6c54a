package rabbit

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
)

// The app of a release left "retried" in a delay level of a second, "backing-off" in one of over two
// hours, and "dead" in the dead-letter queue.
func TestReleasedJobs_DeliverRetriesAndDeadLetters(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	queue := restoreReleased(t, url, "51f87df")
	q := newBroker(t, url).Jobs(queue)
	reg := registration(25, queue+".dead")
	reg.MaxCrashes = 3
	reg.Notify = func(n settle.Notice) { assert.NotEqual(t, settle.NoticeWeakened, n.Kind, "%v", n.Err) }
	session, err := q.Open(within(t), reg)
	require.NoError(t, err)
	defer func() { assert.NoError(t, session.Close(within(t))) }()
	expect := func(body string, attempt int) {
		d := receive(t, session, 1)[0]
		assert.Equal(t, body, string(d.Body))
		assert.Equal(t, attempt, d.Attempt)
		assert.Equal(t, "id-"+body, d.ID)
		assert.Equal(t, "key-"+body, d.Key)
		assert.Equal(t, "müller", d.Headers["tenant"])
	}
	expect("retried", 2)

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		depth, err := q.Depth(within(t), reg.DeadLetter)
		require.NoError(c, err)
		assert.Equal(c, new(1), depth.Delayed)
		assert.Equal(c, new(1), depth.Dead)
	}, patience, 20*time.Millisecond)
	result, err := deadletter.Redrive(within(t), q.DeadLetters(reg.DeadLetter), deadletter.Filter{Cause: "card declined"}, deadletter.Options{})
	require.NoError(t, err)
	require.Equal(t, 1, result.Done)
	expect("dead", 1)
}
