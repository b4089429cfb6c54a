//go:build !basic

package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/postgres"
)

// output collects what concurrent handlers print.
type output struct {
	mu   sync.Mutex // guards text
	text strings.Builder
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(p)
}

// runOnFakeClock runs the example and returns its output. It fails the test if the example leaks a
// goroutine. In real time, a stall of the machine could outlast the lease.
func runOnFakeClock(t *testing.T) string {
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	config, err := pgxpool.ParseConfig(url)
	require.NoError(t, err)
	schema := fakeclock.Install(t, url, config.ConnConfig.RuntimeParams["search_path"])
	var out output
	fakeclock.Test(t, func(t *testing.T) {
		clock := schema.Start(t)
		clock.Attach(config.ConnConfig, fakeclock.Fault{})
		pool, err := pgxpool.NewWithConfig(t.Context(), config)
		require.NoError(t, err)
		defer pool.Close()
		db, err := postgres.Wrap(pool, postgres.Options{})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		assert.NoError(t, run(ctx, db, &out))
		assert.NoError(t, db.Close())
	})
	return out.text.String()
}

func TestRun(t *testing.T) {
	out := runOnFakeClock(t)
	for _, line := range []string{
		"year, attempt 1: lease revoked\n",
		"year, attempt 1: stopped at page ",
		"lease lost\n",
		"year, attempt 1: retry discarded\n",
		"2 reports are in the archive\n",
	} {
		assert.Contains(t, out, line)
	}
	assert.NotContains(t, out, "year, attempt 1: written", "the handler that lost its lease is cancelled in time")
	written := 0
	renewals := 0
	for _, line := range strings.Split(out, "\n") {
		name, _, _ := strings.Cut(line, ", ")
		var attempt, renewed int
		if _, err := fmt.Sscanf(strings.TrimPrefix(line, name), ", attempt %d: written in 2.5s, 1s lease renewed %d times", &attempt, &renewed); err == nil {
			written++
			renewals += renewed
		}
	}
	assert.GreaterOrEqual(t, written, 2, out)
	assert.Positive(t, renewals, "each report takes longer than a lease")
}
