package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestBacklog_IsEstimatedBeyondTheLimit(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLargeTable(t, func(t *testing.T, l *largeTable) {
		run := func(args ...string) string { return mustCall(t, append([]string{"-url", l.url}, args...)...) }
		decode := func(args ...string) (value map[string]any) {
			require.NoError(t, json.Unmarshal([]byte(run(append([]string{"-json"}, args...)...)), &value))
			return value
		}
		l.add("orders", sqlq.JobReady, 20)
		sqltest.Exec(t, l.db, "UPDATE jobs SET priority = -1")
		l.add("orders", sqlq.JobRunning, 8)
		l.add("orders", sqlq.JobScheduled, 300)
		l.add("orders", sqlq.JobCompleted, 50)
		l.add("orders.dead", sqlq.JobDead, 70)
		assert.Regexp(t, `orders +20 +300 +8 +70 `, run("depth", "orders"))
		assert.NotContains(t, decode("depth", "orders"), "backlog_estimate")

		l.add("orders", sqlq.JobReady, 104_000)
		assert.Regexp(t, `orders +~104020 +300 +8 +70 `, run("depth", "orders"))
		depth := decode("depth", "orders")
		assert.EqualValues(t, 100_000, depth["ready"])
		assert.EqualValues(t, 104_020, depth["backlog_estimate"])
		assert.Contains(t, run("-column", "LockedUntil=", "depth", "orders"), " ~104328 ", "without a lease, it has all unsettled rows")

		assert.Regexp(t, `orders +~104020 +300 `, run("queues"))
		queue := decode("queues")
		assert.EqualValues(t, 100_012, queue["ready"])
		assert.Contains(t, queue["at_least"], "ready")
		assert.EqualValues(t, 104_020, queue["backlog_estimate"])

		status := run("status", "-max-backlog", "104000")
		assert.Regexp(t, `jobs/orders .* ~104020 `, status)
		assert.Contains(t, status, "The backlog of ~104020 exceeds -max-backlog.")
		report := decode("status", "-max-backlog", "104020")
		assert.NotContains(t, fmt.Sprint(report["attention"]), "threshold")
		health := report["queues"].([]any)[0].(map[string]any)
		assert.EqualValues(t, 100_000, health["backlog"])
		assert.EqualValues(t, 104_020, health["backlog_estimate"])

		assert.Contains(t, l.get("?"), ">~104,020<")
		assert.Contains(t, l.get("?view=history"), ">~104,020<")
		l.add("orders", sqlq.JobReady, 5)
		assert.Contains(t, l.get(l.listOf(sqlq.JobReady)), ">~104,020<", "the estimate is cached")
		l.clearCounts()
		assert.Contains(t, l.get(l.listOf(sqlq.JobReady)), ">~104,025<")

		sqltest.Exec(t, l.db, "DELETE FROM jobs WHERE locked_until IS NOT NULL")
		assert.Contains(t, run("status"), "its backlog is at least 100000.")
	})
}

func TestBacklog_IsALowerBoundIfTheEstimateFails(t *testing.T) {
	var errs strings.Builder
	s := &shell{errs: &errs}
	f := s.formatWith(t.Context(), func(context.Context) (int, error) { return 0, errors.New("statement timeout") })
	d := settle.Depth{Ready: new(100_000), Dead: new(99_999)}
	assert.Equal(t, "100000+", f.backlog(d.Ready))
	assert.Equal(t, 99_999, f.count(d.Dead))
	assert.Contains(t, errs.String(), "warning: cannot count the backlog beyond 100000: statement timeout")
	assert.Equal(t, 100_000, depthFormat{}.backlog(d.Ready), "a broker has no limit")
}
