package sqlite_test

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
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

func TestConsumer_WarnsOfTheNameOfAnInternalGroup(t *testing.T) {
	t.Parallel()
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	for group, want := range map[string]int{"orders": 0, "orders/cancel": 1, "orders/unique": 1} {
		var log strings.Builder
		q := db.Queue(sqlq.Standard("jobs", group))
		require.NoError(t, q.CreateTable(t.Context()))
		for range 2 {
			c, err := q.Open(t.Context(), settle.Registration{Workers: 1, Prefetch: 1, Batch: 1, Logger: slog.New(slog.NewTextHandler(&log, nil))})
			require.NoError(t, err)
			require.NoError(t, c.Close(t.Context()))
		}
		assert.Equal(t, want, strings.Count(log.String(), "queue name ends like an internal group"), group)
	}
}
