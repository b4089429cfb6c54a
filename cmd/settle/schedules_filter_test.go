package main

import (
	"context"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// runSchedules defines each name as both kinds of schedule, and enqueues one job of each. All have one type.
// The body of a stored schedule's job is its name, and that of an entry's job begins with "entry ".
func (s *site) runSchedules(names ...string) {
	store := s.addStore("stored_schedules", names...)
	scheduler := &schedule.Scheduler{DB: s.db}
	for _, name := range names {
		require.NoError(s.t, store.RunNow(s.t.Context(), name))
		scheduler.Entries = append(scheduler.Entries, schedule.Entry{
			Name: name, When: schedule.Every(100 * 365 * 24 * time.Hour), To: s.orders, RunOnStart: true,
			Message: job.Define[string]("report").Periodic(func(time.Time) string { return "entry " + name }),
		})
	}
	ctx, stop := context.WithCancel(s.t.Context())
	done := make(chan error, 2)
	go func() { done <- store.Serve(ctx, func(error) {}) }()
	go func() { done <- scheduler.Serve(ctx, func(error) {}) }()
	assert.Eventually(s.t, func() bool {
		entries, err := scheduler.Status(ctx) // an entry records its job after the commit
		return err == nil && s.countRows("jobs") == 2*len(names) && !slices.ContainsFunc(entries, func(e schedule.Status) bool { return e.LastJob.ID == "" })
	}, services.Patience(time.Minute), 10*time.Millisecond)
	stop()
	<-done
	<-done
}

// readyBodies returns the arguments of the ready jobs that the flags select.
func (s *site) readyBodies(flags ...string) (bodies []string) {
	out := mustCall(s.t, append([]string{"-url", s.url, "-json", "jobs", "list", "-state", "ready", "orders"}, flags...)...)
	for _, listed := range decodeAll[struct{ Body string }](s.t, out) {
		bodies = append(bodies, decodeAll[string](s.t, listed.Body)...)
	}
	return bodies
}

func TestOnCall_StopsOnlyTheBadSchedule(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/on-call.md")
	require.NoError(t, err)
	_, recipe, _ := strings.Cut(string(page), "## Stop a bad schedule\n\n```sh\n")
	recipe, _, _ = strings.Cut(recipe, "```")
	eachSite(t, func(t *testing.T, s *site) {
		s.runSchedules("report/1", "report/10", "digest")
		for text := range strings.Lines(recipe) {
			text, _, _ = strings.Cut(text, "#")
			args := strings.Fields(text)
			if strings.Contains(text, " cancel ") {
				args = append(args, "-yes")
			}
			if len(args) > 0 {
				mustCall(t, append([]string{"-url", s.url}, args[1:]...)...)
			}
		}
		assert.ElementsMatch(t, []string{"report/10", "digest", "entry report/1", "entry report/10"}, s.readyBodies())
	})
}

func TestScheduleNames_AreTakenLiterally(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		names := []string{"user=42", "host=db password=x", "a", "a ", "%", `<"Müller's" \_>`, "日本😀", "-a", "help"}
		s.runSchedules(names...)
		for _, name := range names {
			assert.Equal(t, []string{name}, s.readyBodies("-stored-schedule", name))
			assert.Equal(t, []string{"entry " + name}, s.readyBodies("-schedule", strings.ToUpper(name)))
			mustCall(t, "-url", s.url, "schedules", "-pause", name)
			mustCall(t, "-url", s.url, "stored-schedules", "pause", "--", name)
		}
		for _, listed := range decodeAll[listedStored](t, mustCall(t, "-url", s.url, "-json", "stored-schedules", "list")) {
			assert.True(t, listed.Paused, listed.Name)
		}
		assert.Empty(t, s.readyBodies("-stored-schedule", "A"))
		assert.Empty(t, s.readyBodies("-stored-schedule", "a", "-schedule", "a"))
		for _, flag := range []string{"-schedule", "-stored-schedule"} {
			assert.Contains(t, call(t, "", "-url", s.url, "jobs", "cancel", "-yes", "-state", "ready", flag, "", "orders").errs, flag+" is empty")
		}
	})
}

func TestScheduleFilter_FailsWithoutHeaders(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	table := sqlq.Standard("bare", "orders")
	table.Headers = ""
	bare := engine.NewQueue(s.db.Database(), table)
	require.NoError(t, bare.CreateTable(t.Context()))
	s.enqueue(bare, 1, settle.Message{Body: []byte("{}")})
	s.enqueue(bare, 1, settle.Message{To: "orders.dead", Body: []byte("{}")})
	const reason = "cannot be filtered by schedule"
	for _, command := range []string{
		"jobs list", "jobs list orders", "jobs causes", "jobs cancel -yes orders", "jobs cancel -yes -queue *", "jobs delete -yes orders",
		"dead list orders.dead", "dead delete -yes orders.dead", "dead redrive -queue *",
	} {
		a := call(t, "", append(strings.Fields(command), "-url", s.url, "-table", "bare", "-stored-schedule", "a")...)
		assert.Equal(t, exitUsage, a.code, command)
		assert.Contains(t, a.errs, reason, command)
	}
	_, err := bare.DeleteJobs(t.Context(), sqlq.JobFilter{Schedule: "a"})
	assert.ErrorContains(t, err, reason)
	_, err = deadletter.Delete(t.Context(), bare.DeadLetters("orders.dead"), deadletter.Filter{Schedule: "a"}, deadletter.Options{})
	assert.ErrorContains(t, err, reason)
	assert.Equal(t, 2, s.countRows("bare"))
}
