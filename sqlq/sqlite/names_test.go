package sqlite_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestQueueNames_KeepSuffixesOfInternalGroups(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	q := db.Queue(sqlq.Standard("jobs", "emails"))
	require.NoError(t, q.CreateTable(t.Context()))
	require.NoError(t, q.Publish(t.Context(), settle.Message{To: "orders/cancel"}, settle.Message{To: "users/unique"},
		settle.Message{Unique: settle.Unique{Key: "k", For: time.Hour}}))
	names, err := q.QueueNames(t.Context())
	require.NoError(t, err)
	assert.Equal(t, []string{"emails", "orders/cancel", "users/unique"}, names)
}

// Its rows would mix with the held keys or the cancel requests of the queue "orders".
func TestConsumer_RejectsTheNameOfAnInternalGroup(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	orders := db.Queue(sqlq.Standard("jobs", "orders"))
	require.NoError(t, orders.CreateTable(t.Context()))
	for _, group := range []string{"orders/cancel", "orders/unique"} {
		sqltest.CheckOpen(t, db.Queue(sqlq.Standard("jobs", group)), "", group, "GroupValue")
		sqltest.CheckOpen(t, orders, group, group, "DeadLetter")
	}
}
