package main

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/notemp"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestSQLite_WorksWithoutATemporaryDirectory(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	notemp.Run(t, func() {
		const jobs = 210
		path := filepath.Join(t.TempDir(), "app.db")
		mustCall(t, "-url", "sqlite:"+path, "migrate")
		db, end, err := openSQLite(path)
		require.NoError(t, err)
		defer end()
		large := settle.Message{Body: []byte(strings.Repeat("x", 10_000))}
		require.NoError(t, engine.NewQueue(db, sqlq.Jobs("jobs", "emails")).Publish(t.Context(), slices.Repeat([]settle.Message{large}, jobs)...))
		sqltest.Exec(t, db, "UPDATE jobs SET queue = 'emails.dead', attempt = 2, cause = 'failed'")

		mustCall(t, "-url", "sqlite:"+path, "dead", "redrive", "-all", "emails.dead")
		mustCall(t, "-url", "sqlite:"+path, "jobs", "priority", "-yes", "-to", "1000", "-text", "xx", "emails")
		assert.Equal(t, jobs, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'emails' AND priority = 1000"))
		mustCall(t, "-url", "sqlite:"+path, "jobs", "cancel", "-yes", "-text", "xx", "emails")
		assert.Zero(t, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE queue = 'emails' AND processed_at IS NULL"))
	})
}
