package main

import (
	"context"
	"io"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest/reads"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// firstPages are the operations whose reads must not grow with the table.
var firstPages = map[string]func(*largeTable){
	"overview":       uiPage("?"),
	"ready list":     queueList(sqlq.JobReady),
	"scheduled list": queueList(sqlq.JobScheduled),
	"retrying list":  queueList(sqlq.JobRetrying),
	"running list":   queueList(sqlq.JobRunning),
	"completed list": queueList(sqlq.JobCompleted),
	"dead list":      queueList(sqlq.JobDead),
	"settle queues":  onBackend("queues", (*shell).printQueues),
	"settle status":  onBackend("status", readStatus),
}

func TestFirstPages_ReadNoMoreOfALargerTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachLargeTable(t, func(t *testing.T, l *largeTable) {
		counted := &engine.Database{DB: l.db.DB, Dialect: l.db.Dialect}
		l.db.DB = lowerCaps{l.db.DB}
		l.add("orders", sqlq.JobRunning, 8)
		l.add("orders", sqlq.JobRetrying, 3)
		grow := func(factor int) map[string]int64 {
			l.add("orders", sqlq.JobCompleted, factor*1200)
			l.add("orders", sqlq.JobReady, factor*7000) // more than the list of a rare state scans
			l.add("orders", sqlq.JobScheduled, factor*7000)
			l.add("orders.dead", sqlq.JobDead, factor*1200)
			l.add("finished", sqlq.JobCompleted, factor*1200)
			l.add("unstarted", sqlq.JobReady, factor*1200)
			l.analyze()
			read := make(map[string]int64)
			for name, operation := range firstPages {
				l.clearCounts()
				read[name] = reads.During(t, counted, func() { operation(l) })
			}
			return read
		}
		small := grow(1)
		large := grow(9)
		for _, name := range slices.Sorted(maps.Keys(firstPages)) {
			t.Logf("%s: %d reads, and %d of ten times the rows", name, small[name], large[name])
			assert.Positive(t, small[name], name)
			assert.LessOrEqual(t, large[name], small[name]*6/5, name) // the indexes are deeper
		}
	})
}

func uiPage(address string) func(*largeTable) {
	return func(l *largeTable) { l.get(address) }
}

func queueList(state sqlq.JobState) func(*largeTable) {
	return func(l *largeTable) {
		assert.Contains(l.t, l.get(l.listOf(state)), `<td class="id">`, state)
	}
}

func (l *largeTable) listOf(state sqlq.JobState) string {
	return "?" + url.Values{"source": {l.orders.Name()}, "state": {string(state)}}.Encode()
}

// onBackend runs the part of a command that reads the table, on the connection whose reads are counted.
func onBackend(name string, action func(*shell, context.Context, *sqlBackend) error) func(*largeTable) {
	return func(l *largeTable) {
		s := &shell{out: io.Discard, errs: io.Discard}
		root := s.commands()
		root.Command(name).Action = func(ctx context.Context, _ *cli.Command) error {
			backend := &sqlBackend{db: l.db, table: sqlq.Standard("jobs", "queue"), scope: s.scope, warn: s.note}
			return action(s, ctx, backend)
		}
		require.NoError(l.t, root.Run(l.t.Context(), []string{"settle", "-url", l.url, name}))
	}
}

func readStatus(s *shell, ctx context.Context, t *sqlBackend) error {
	r := newStatusReport(statusOptions{})
	r.fail(s.readDatabase(ctx, t, r))
	r.fail(r.assess(ctx))
	s.estimateBacklogs(ctx, r)
	r.locateJobs(ctx)
	return r.err
}

// lowerCaps is a pool that lowers the caps of 10,000 and 100,000 rows to 1,100. No count then reaches
// its limit, so the backlog is not estimated either.
type lowerCaps struct{ engine.DB }

var largeCap = regexp.MustCompile(`LIMIT 100000?\b`)

func lowerCap(text string) string { return largeCap.ReplaceAllString(text, "LIMIT 1100") }

func (db lowerCaps) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	return db.DB.Query(ctx, lowerCap(text), args...)
}

func (db lowerCaps) Batch(ctx context.Context, steps []engine.Step) error {
	steps = slices.Clone(steps)
	for i := range steps {
		steps[i].SQL = lowerCap(steps[i].SQL)
	}
	return db.DB.Batch(ctx, steps)
}
