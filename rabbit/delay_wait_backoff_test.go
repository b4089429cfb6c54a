package rabbit

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestWaitQueue_WarnsOfALongBackoff(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, url, nil)
	queue, _ := rawQueue(t, url, nil)
	remove(t, url, queue+waitSuffix)
	for longest, warns := range map[time.Duration]bool{time.Minute: false, 4 * time.Hour: true} {
		r := registration(0, "")
		warned := false
		r.Backoff.Max = longest
		r.Notify = func(n settle.Notice) {
			warned = warned || n.Kind == settle.NoticeWeakened && strings.Contains(n.Err.Error(), "Backoff.Max")
		}
		session, err := (&ClassicQueue{Broker: b, Queue: queue, DeclareTopology: true, Delay: WaitQueue{}}).Open(within(t), r)
		require.NoError(t, err)
		require.NoError(t, session.Close(within(t)))
		assert.Equal(t, warns, warned, longest)
	}
}
