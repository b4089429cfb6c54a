package main

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
)

// listedState is a line of the JSON of both kinds of schedule.
type listedState struct {
	Name    string
	LastJob struct {
		ID, Queue, State, Error string
	} `json:"last_job"`
}

func TestStatus_LeadsToTheSchedulesWithProblems(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.runSchedules("bad", "good", "paused")
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		rt.Handle(s.orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if name, _, _ := schedule.InstantOf(d); name == "bad" {
				return settle.DeadLetter(errors.New("no such customer"))
			}
			return settle.Ack()
		}, settle.Options{DeadLetter: "orders.dead"})
		done := make(chan error, 1)
		go func() { done <- rt.Run(t.Context()) }()
		assert.Eventually(t, func() bool { return s.countRows("jobs WHERE final_state IS NOT NULL") == 6 }, services.Patience(time.Minute), 10*time.Millisecond)
		require.NoError(t, rt.Shutdown(t.Context()))
		require.NoError(t, <-done)
		run := func(args ...string) string { return mustCall(t, append([]string{"-url", s.url}, args...)...) }
		run("schedules", "-pause", "paused")
		run("stored-schedules", "pause", "paused")

		status := run("status")
		assert.Contains(t, status, "schedules -only problems schedules")
		assert.Contains(t, status, "stored-schedules list -store stored_schedules -only problems")
		report := decodeAll[struct{ Attention []control.Attention }](t, run("status", "-json"))[0]
		var severities []settle.Severity
		for _, a := range report.Attention {
			if a.Kind == "service" {
				severities = append(severities, a.Severity)
			}
		}
		assert.Equal(t, []settle.Severity{settle.SeverityWarning, settle.SeverityWarning}, severities, "a dead job wakes nobody")
		for _, list := range [][]string{{"schedules"}, {"stored-schedules", "list"}} {
			problems := decodeAll[listedState](t, run(append(list, "-json", "-only", "problems")...))
			require.Len(t, problems, 1, list)
			last := problems[0].LastJob
			assert.Equal(t, []string{"bad", "orders", "dead", "no such customer"}, []string{problems[0].Name, last.Queue, last.State, last.Error})
			assert.Regexp(t, "(?m)^bad .* "+regexp.QuoteMeta(last.ID)+" dead .*no such customer\n^good .* succeeded", run(list...))
			paused := decodeAll[listedState](t, run(append(list, "-json", "-only", "paused")...))
			require.Len(t, paused, 1, list)
			assert.Equal(t, "paused", paused[0].Name)
			assert.Equal(t, exitUsage, call(t, "", append(list, "-url", s.url, "-only", "")...).code)
		}
	})
}

func TestStoredSchedules_ListSkipsBoundsAndSpread(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	store := s.addStore("stored_schedules")
	report := job.Define[string]("report")
	_, err := report.Enqueue(t.Context(), s.orders, "", job.Unique("a"))
	require.NoError(t, err)
	start := time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC)
	require.NoError(t, store.Put(t.Context(), schedule.Stored{
		Name: "a", When: schedule.Every(time.Hour), Start: start, End: start.AddDate(1, 0, 0), Spread: time.Minute, Job: report.Template("", job.Unique("a")),
	}))
	assert.Contains(t, s.operate("stored-schedules run a").out, "it is skipped if")
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- store.Serve(ctx, func(error) {}) }()
	assert.Eventually(t, func() bool {
		found, err := store.Get(ctx, "a")
		return err == nil && !found.RunRequested
	}, services.Patience(time.Minute), 10*time.Millisecond)
	stop()
	<-done
	assert.Regexp(t, "from 2200-01-01T00:00:00Z, until 2201-01-01T00:00:00Z, spread over 1m0s .* never .* requested run skipped at .*, key held by job 1", s.operate("stored-schedules list").out)
	listed := decodeAll[map[string]any](t, s.operate("-json stored-schedules list").out)[0]
	assert.Subset(t, listed, map[string]any{"start": "2200-01-01T00:00:00Z", "end": "2201-01-01T00:00:00Z", "spread_seconds": 60.0, "key_holder": "1", "last_job": nil})
	assert.NotNil(t, listed["run_skipped"])
}
