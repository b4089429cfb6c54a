package job_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func TestSteps_UseAFastCompressionOnPostgres(t *testing.T) {
	s := &shop{database: openTable(t, sqltest.Postgres, sqlq.Jobs("jobs", "default"))}
	id := s.submit(t, func(ctx context.Context, _ *settle.Delivery) error {
		return errors.Join(errOf(job.Step(ctx, "large", constant(strings.Repeat("x", 10_000)))), errOf(job.Step(ctx, "next", constant(1))))
	})
	s.start(t, false)
	require.NoError(t, errOf(wait[struct{}](t, s, id)))
	assert.Equal(t, "lz4", sqltest.One[string](t, s.Database(), "SELECT pg_column_compression(steps) FROM jobs"))
	assert.Equal(t, "pglz", sqltest.One[string](t, s.Database(), "SHOW default_toast_compression"), "no session keeps the setting")
}
