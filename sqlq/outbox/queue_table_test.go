package outbox_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

// A queue table with text ids stores a resent record once. A record whose ID belongs to a different
// message is dead-lettered.
func TestRelay_QueueTableDeduplicatesResends(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db, box, log := standard(t, s)
		table := sqlq.Standard("jobs", "orders")
		table.IDType = "varchar(64)"
		jobs := sqltest.Create(t, db.Database(), table)
		require.NoError(t, jobs.Publish(t.Context(), settle.Message{ID: "mine", Body: []byte("first")}))
		other := text("second")
		other.ID = "mine"
		db.record(t, box, append(texts(3, "m"), other)...)
		start(t, &outbox.Relay{Box: box, Publisher: jobs, Pause: 20 * time.Millisecond})
		require.Eventually(t, func() bool {
			again := 0
			for _, e := range log.of(outbox.EventSent) {
				if e.Sends == 3 {
					again++
				}
			}
			return again == 3
		}, sqltest.Deadline, 5*time.Millisecond)
		awaitCounts(t, box, outbox.Counts{Waiting: 3, SetAside: 1})
		assert.Equal(t, 4, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs"))
	})
}
