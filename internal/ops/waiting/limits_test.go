package waiting

import (
	"context"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestReadDemand_ReportsOnlyWhatItHasSeen(t *testing.T) {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	jobs := db.Queue(sqlq.Jobs("jobs", "pages"))
	ctl := control.New(db, control.Options{})
	require.NoError(t, jobs.CreateTable(t.Context()))
	require.NoError(t, ctl.CreateTable(t.Context()))
	header := control.Limit{By: control.ByHeader("Tenant"), Concurrency: 1}
	misspelt := control.Limit{By: control.ByType, Key: "sacn", Concurrency: 1}
	q := control.Queue{Name: control.NameOf(jobs), Limits: []control.Limit{header, misspelt, {By: control.ByType, Key: "scan", Concurrency: 1}}}
	check := func(table sqlq.Browser, ready string, want ...control.Limit) {
		t.Helper()
		d, err := ReadDemand(t.Context(), ctl, q, table)
		require.NoError(t, err)
		var unmatched []control.Limit
		for _, l := range q.Limits {
			if d.IsUnmatched(l.By, l.Key) {
				unmatched = append(unmatched, l)
			}
		}
		assert.Equal(t, want, unmatched)
		assert.Equal(t, ready, d.ReadyText(control.ByType, "scan"))
	}
	check(jobs, "0")

	scan := settle.Message{Type: "scan", Body: []byte("{}"), Headers: settle.Headers{"tenant": "acme"}}
	require.NoError(t, jobs.Publish(t.Context(), scan))
	check(jobs, "1", header, misspelt)

	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	rt := &settle.Runtime{Control: ctl}
	rt.Handle(jobs, func(context.Context, *settle.Delivery) settle.Outcome {
		stop()
		return settle.Ack()
	}, settle.JobOptions(1, "pages.dead"))
	require.NoError(t, rt.Run(ctx))
	check(nil, "-", misspelt) // as on a broker, only the history is known

	require.NoError(t, jobs.Publish(t.Context(), slices.Repeat([]settle.Message{scan}, sampleSize+1)...))
	check(jobs, "1000+", header, misspelt)
}
