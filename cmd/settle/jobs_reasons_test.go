package main

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

type page struct {
	Document int
	Do       string
}

var scanPage = job.Define[page]("scan")

// scanner is an app with the queue "pages", and the command for its database.
type scanner struct {
	*app.App[*engine.Queue]
	t     *testing.T
	url   string
	pages *engine.Queue
}

func eachScanner(t *testing.T, table sqlq.Table, test func(*testing.T, *scanner)) {
	for kind, scheme := range map[string]string{sqltest.SQLite: "sqlite:", sqltest.Postgres: "", sqltest.MySQL: "mysql:", sqltest.MariaDB: "mysql:"} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			s := &scanner{t: t, url: scheme + sqltest.NewDatabase(t, kind)}
			db, end, err := openForMigration(s.url)
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, end()) })
			s.App = app.New(engineDB{db}, app.Config{Table: table, TablePrefix: "scan_", Logger: slog.New(slog.DiscardHandler)})
			s.pages = s.Queue("pages", 4)
			scanPage.Work(s.Router, func(ctx context.Context, p page, _ *settle.Delivery) error {
				if p.Do == "snooze" {
					return fmt.Errorf("no scan yet: %w", job.Snooze(time.Hour))
				}
				<-t.Context().Done()
				return nil
			})
			test(t, s)
		})
	}
}

// start runs the app until the test ends.
func (s *scanner) start() {
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	running.Go(func() { assert.NoError(s.t, s.Run(s.t.Context())) })
}

func (s *scanner) enqueue(to settle.Publisher, p page, key string) string {
	id, err := scanPage.Enqueue(s.t.Context(), to, p, job.Key(key))
	require.NoError(s.t, err)
	return id
}

// await runs the command until its output matches a pattern.
func (s *scanner) await(pattern string, args ...string) (out string) {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		got := call(s.t, "", slices.Concat([]string{"-url", s.url, "-table-prefix", "scan_"}, args)...)
		if assert.Regexp(c, pattern, got.out, got.errs) {
			out = got.out
		}
	}, deadline, 100*time.Millisecond)
	return out
}

func TestReasons_OfRealJobs(t *testing.T) {
	eachScanner(t, sqlq.Table{}, func(t *testing.T, s *scanner) {
		ctx := t.Context()
		document := job.Define[page]("document")
		s.Router.Use(scanPage)
		document.Work(s.Router, func(ctx context.Context, p page, _ *settle.Delivery) error {
			_, err := scanPage.Map(ctx, "pages", []page{p})
			return err
		})
		require.NoError(t, s.Migrate(ctx))
		snoozed := s.enqueue(s.pages, page{Do: "snooze"}, "")
		s.await(`waits for +a worker: no live worker reports its queue\n`, "jobs", "show", "pages", snoozed)

		const limit = "a limit: key acme, 2 of 2 running"
		for _, l := range []control.Limit{{By: control.ByKey, Concurrency: 2}, {By: control.ByHeader("Tenant"), Concurrency: 1}, {By: control.ByType, Key: "sacn", Rate: 1}} {
			require.NoError(t, s.Control.SetLimit(ctx, "pages", l))
		}
		s.enqueue(s.pages, page{}, "acme")
		s.enqueue(s.pages, page{}, "acme")
		s.start()
		s.await(`waits for +a snooze \(no scan yet\) until 20`, "jobs", "show", "pages", snoozed)
		s.await(`acme +2 +- +2 +0 +at the limit`, "limits")
		limited := s.enqueue(s.pages, page{Document: 4711}, "acme")
		s.await(`waits for +`+limit, "jobs", "show", "pages", limited)
		s.await(`pages +`+limited+` +ready .*`+limit, "jobs", "list", "-argument", "Document=4711")
		s.await(`"waits":\[\{"kind":"limit","what":"`+limit, "jobs", "show", "-json", "pages", limited)
		limits := s.await(`acme +2 +- +2 +1 +at the limit`, "limits")
		assert.Regexp(t, `header:Tenant .*no recent job has matched it`, limits)
		assert.Regexp(t, `sacn .*no recent job has matched it`, limits)
		assert.Equal(t, 2, strings.Count(limits, "no recent job"))

		pauses := []control.KeyPause{{By: control.ByKey, Key: "acme"}, {By: control.ByType, Key: "scna"}}
		for _, p := range pauses {
			require.NoError(t, s.Control.PauseKey(ctx, "pages", p))
		}
		limits = s.await(`scna .*this value is paused, but no recent job has matched it`, "limits")
		assert.Regexp(t, `acme .*this value is paused *\n`, limits)
		s.await(`"key":"acme",[^}]*"unmatched":false.*"key":"scna",[^}]*"unmatched":true`, "limits", "-json")
		for _, p := range pauses {
			require.NoError(t, s.Control.ResumeKey(ctx, "pages", p.By, p.Key))
		}

		parent, err := document.Enqueue(ctx, s.pages, page{Do: "snooze"})
		require.NoError(t, err)
		shown := s.await(`waits for +the child jobs of "pages"; job \d+ \(scan in pages\) waits for a snooze \(no scan yet\)`, "jobs", "show", "pages", parent)
		assert.Equal(t, 1, strings.Count(shown, "\nwaits for"))

		top, err := s.Batches(s.pages).Create(ctx)
		require.NoError(t, err)
		middle, err := s.Batches(s.pages).Create(ctx, batch.Parent(top))
		require.NoError(t, err)
		child, err := s.Batches(s.pages).Create(ctx, batch.Parent(middle), batch.StallAfter(time.Microsecond))
		require.NoError(t, err)
		require.NoError(t, s.Control.PauseKey(ctx, "pages", control.KeyPause{By: control.ByKey, Key: "acme"}))
		s.enqueue(child, page{}, "acme")
		const paused = "waits for the pause of key acme, and for " + limit
		s.await(paused, "batches", "show", child.ID())
		s.await("held up by its child "+child.ID()+".*"+paused, "batches", "show", top.ID())
		stall, err := top.Stalled(ctx)
		require.NoError(t, err)
		require.NotNil(t, stall)
		assert.Equal(t, child.ID(), stall.Child)
		assert.Contains(t, stall.Text, "the pause of key acme", "the app's batches read its own control table")
	})
}

func TestReasons_NameTheEarlierJobOfAFIFOKey(t *testing.T) {
	table := sqlq.Jobs("jobs", "")
	table.FIFO = true
	table.Priority = ""
	eachScanner(t, table, func(t *testing.T, s *scanner) {
		require.NoError(t, s.Migrate(t.Context()))
		s.enqueue(s.pages, page{Do: "snooze"}, "other")
		first := s.enqueue(s.pages, page{Do: "snooze"}, "acme")
		second := s.enqueue(s.pages, page{}, "acme")
		s.await(`waits for +a worker: no live`, "jobs", "show", "pages", first)
		s.start()
		s.await(`waits for +the earlier job `+first+` of its FIFO key; job `+first+` \(scan in pages\) waits for a snooze \(no scan yet\)`, "jobs", "show", "pages", second)
	})
}
