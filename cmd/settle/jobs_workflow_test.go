package main

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
)

func TestWorkflow_IsShownResumedAndSignalled(t *testing.T) {
	for kind, scheme := range map[string]string{sqltest.SQLite: "sqlite:", sqltest.Postgres: "", sqltest.MySQL: "mysql:"} {
		t.Run(kind, func(t *testing.T) {
			if kind != sqltest.SQLite {
				services.Extended(t)
			}
			t.Parallel()
			testWorkflow(t, scheme+sqltest.NewDatabase(t, kind))
		})
	}
}

func testWorkflow(t *testing.T, url string) {
	run := func(args ...string) callResult { return call(t, "", slices.Concat([]string{"-url", url}, args)...) }
	// decline returns what a command prints before the user declines its change.
	decline := func(args ...string) string {
		var out strings.Builder
		s := &shell{in: strings.NewReader("n\n"), out: &out, errs: &out, interactive: true}
		assert.NotZero(t, s.run(t.Context(), slices.Concat([]string{"settle", "-url", url}, args)))
		return out.String()
	}
	await := func(pattern string, args ...string) (out string) {
		t.Helper()
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			got := run(args...)
			if assert.Regexp(c, pattern, got.out, got.errs) {
				out = got.out
			}
		}, deadline, 100*time.Millisecond)
		return out
	}
	// The app does not migrate.
	require.Zero(t, run("migrate").code)
	require.Zero(t, run("migrate", "-tables", "children").code)
	db, end, err := openForMigration(url)
	require.NoError(t, err)
	defer func() { assert.NoError(t, end()) }()

	document := job.Define[[]string]("document").Returns[string]()
	embed := job.Define[string]("embed").Returns[string]()
	reviewed := job.DefineSignal[struct{ Note string }]("reviewed")
	var fixed atomic.Bool
	a := app.New(engineDB{db}, app.Config{Logger: slog.New(slog.DiscardHandler)})
	docs := a.Queue("docs", 2)
	a.Router.Use(embed, reviewed)
	embed.Work(a.Router, func(_ context.Context, page string, _ *settle.Delivery) (string, error) {
		if page == "slow" {
			return "", job.Snooze(time.Hour)
		}
		if page == "bad" && !fixed.Load() {
			return "", settle.Permanent(errors.New("unreadable \x1b[2J"))
		}
		return page, nil
	})
	document.Work(a.Router, func(ctx context.Context, pages []string, _ *settle.Delivery) (string, error) {
		if _, err := embed.Map(ctx, "pages", pages); err != nil {
			return "", err
		}
		review, _, err := reviewed.For("2").Await(ctx, 72*time.Hour)
		return review.Note, err
	})
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	id, err := document.Enqueue(ctx, docs, []string{"good", "bad"})
	require.NoError(t, err)

	shown := await(`state +dead`, "jobs", "show", "docs", id)
	assert.Regexp(t, `children of pages: 2 of 2 ended, 1 failed \(batch \S+\)\n +\d+ +docs.dead +embed +dead +20.*unreadable.*\n +\d+ +docs +embed +succeeded +20`, shown)
	assert.NotContains(t, shown, "\x1b")
	type tree struct {
		Waits    []struct{ Signal, Round string }
		Children []struct {
			Batch string
			Jobs  []struct{ Job string }
		}
	}
	calls := decodeAll[tree](t, run("jobs", "show", "-json", "docs", id).out)[0].Children
	child := calls[0].Jobs[0].Job
	assert.Regexp(t, `parent job +`+id+` \(document in docs.dead\)`, run("jobs", "show", "docs", child).out)
	assert.Regexp(t, `parent job +`+id, run("dead", "show", "docs.dead", child).out)
	assert.Regexp(t, `parent job +`+id, run("batches", "show", calls[0].Batch).out)

	redriven := run("dead", "redrive", "-json", "docs.dead", child)
	assert.Regexp(t, "will not notice .* resume the parent job "+id+" instead", redriven.errs)
	assert.Contains(t, redriven.out, `"finished_batches":[{"batch":"`+calls[0].Batch)
	await(`state +dead`, "jobs", "show", "docs", child)

	fixed.Store(true)
	assert.Equal(t, exitUsage, run("jobs", "resume", "docs", id).code, "it needs confirmation")
	assert.Equal(t, exitUsage, run("jobs", "resume", "-yes", "docs").code)
	assert.Equal(t, exitNotFound, run("jobs", "resume", "-yes", "docs", "999").code)
	dry := run("jobs", "resume", "-dry-run", "docs", id)
	assert.Equal(t, "dry run: 1 job would be resumed\n", dry.out)
	assert.Contains(t, dry.errs, "1 child job will run again")
	assert.Contains(t, decline("dead", "delete", "docs.dead", child), "1 job is a child of the unfinished job "+id)
	assert.Contains(t, decline("jobs", "delete", "docs", id), "2 descendant jobs are deleted too")
	assert.Contains(t, decline("jobs", "delete", "-type", "document", "docs"), "2 descendant jobs are deleted too")
	assert.Equal(t, "1 job resumed\n", run("jobs", "resume", "-yes", "docs", id).out)
	const waiting = `waits for +signal "reviewed", round "2" until 20`
	await(waiting, "jobs", "show", "docs", id)
	assert.Equal(t, exitPartial, run("jobs", "resume", "-yes", "docs", id).code)
	assert.Equal(t, []struct{ Signal, Round string }{{"reviewed", "2"}}, decodeAll[tree](t, run("jobs", "show", "-json", "docs", id).out)[0].Waits)

	signal := func(flags ...string) callResult {
		return run(slices.Concat([]string{"jobs", "signal"}, flags, []string{"docs", id, "reviewed"})...)
	}
	for _, flags := range [][]string{{"-yes"}, {"-yes", "-value", "yes"}, {"-yes", "-value", "1", "-round", ""}, {"-round", "2", "-value", `"unconfirmed"`}} {
		assert.Equal(t, exitUsage, signal(flags...).code, flags)
	}
	assert.Equal(t, exitNotFound, run("jobs", "signal", "-yes", "-value", "1", "docs", "999", "reviewed").code)
	assert.Contains(t, signal("-dry-run", "-value", "1").errs, `it waits for signal "reviewed", round "2"`)
	assert.Contains(t, signal("-dry-run", "-round", "2", "-value", `"dry"`).out, "would be sent")
	assert.Zero(t, signal("-yes", "-round", "2", "-value", "7").code)
	await(`undelivered .*was rejected .*cannot decode`, "jobs", "show", "docs", id)
	assert.Zero(t, signal("-yes", "-round", "2", "-value", `{"Noet":"fine"}`).code)
	await(`undelivered .*was rejected .*unknown field "Noet"`, "jobs", "show", "docs", id)
	assert.Zero(t, signal("-yes", "-round", "2", "-value", "null").code)
	await(`undelivered .*was rejected .*value is null`, "jobs", "show", "docs", id)
	assert.Zero(t, signal("-yes", "-round", "2", "-value", "{}").code)
	await(`undelivered .*was rejected .*value.Note is missing`, "jobs", "show", "docs", id)
	for range 2 {
		assert.Contains(t, run("jobs", "signal", "-yes", "-json", "-mailbox", "-value", `"hi"`, "docs", id, "chat").out, `"sent":true`)
	}
	assert.Regexp(t, `(?s)("chat" is unread [^\n]*value "hi".*){2}version +1`, run("jobs", "show", "docs", id).out)
	assert.Equal(t, exitPartial, signal("-yes", "-mailbox", "-value", "1").code, "the job knows the name as a signal")
	assert.Contains(t, signal("-yes", "-json", "-round", "2", "-value", `{"Note":"fine"}`).out, `"sent":true`)
	assert.Contains(t, signal("-yes", "-round", "2", "-value", `{ "Note": "fine" }`).out, "nothing was sent")
	different := signal("-yes", "-round", "2", "-value", `{"Note":"second"}`)
	assert.Equal(t, exitPartial, different.code)
	assert.Contains(t, different.errs, "with a different value")
	assert.Regexp(t, `reviewed/2 .* received at .*"fine"`, await(`result\n"fine"`, "jobs", "show", "docs", id))
	assert.Equal(t, exitPartial, signal("-yes", "-value", `"late"`).code)

	// A parent has no due time while it waits for its children.
	id, err = document.Enqueue(ctx, docs, []string{"slow"})
	require.NoError(t, err)
	assert.NotRegexp(t, `(?m)^due |snoozed for`, await(`waits for +the child jobs`, "jobs", "show", "docs", id))
	assert.NotRegexp(t, `document .*\d\d:\d\d`, await(`document`, "jobs", "list", "-state", "scheduled", "docs"))
	assert.Contains(t, decline("jobs", "run", "docs", id), "does not end such a wait")
	assert.Contains(t, decline("jobs", "cancel", "docs", id), "1 unfinished descendant job is cancelled too")
}
