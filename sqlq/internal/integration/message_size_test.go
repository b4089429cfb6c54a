//go:build unix

package integration_test

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// zeros returns n bytes that take no memory, unless they are copied.
func zeros(t *testing.T, n int) []byte {
	mapped, err := syscall.Mmap(-1, 0, n, syscall.PROT_READ, syscall.MAP_ANON|syscall.MAP_PRIVATE)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, syscall.Munmap(mapped)) })
	return mapped
}

func TestPublish_RejectsAMessageOverTheSizeLimit(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Jobs("jobs", "main"))
		box := outbox.New(q, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
		require.NoError(t, box.CreateTable(t.Context()))
		for _, m := range []settle.Message{
			{To: "main", Body: zeros(t, 1030<<20)},
			{To: "main", Body: zeros(t, 950<<20), Headers: settle.Headers{"counts": "too"}},
		} {
			recorded := db.Commit(t.Context(), func(tx engine.Execer) error { return box.In(tx).Publish(t.Context(), m) })
			for _, err := range []error{q.Publish(t.Context(), settle.Message{}, m), recorded} {
				assert.True(t, settle.IsPermanent(err), "%v", err)
				assert.ErrorContains(t, err, "the limit is 950 MiB")
			}
		}
		assert.Equal(t, 2, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"), "the other messages are stored")
	})
}
