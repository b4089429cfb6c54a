package main

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

var waitingStates = []sqlq.JobState{sqlq.JobReady, sqlq.JobScheduled, sqlq.JobRetrying}

// jobIDs returns the row ids that settle jobs list prints.
func jobIDs(t *testing.T, args ...string) (ids []string) {
	t.Helper()
	for _, job := range decodeAll[letter](t, mustCall(t, append(args, "-json")...)) {
		ids = append(ids, job.Job)
	}
	return ids
}

func TestJobs_AreListedAndChangedOnEveryDatabase(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, flags []string, queue string, q source) {
		with := func(args ...string) []string { return slices.Concat(flags, args) }
		require.NoError(t, q.Publish(t.Context(),
			settle.Message{Type: "email", Body: []byte("first")},
			settle.Message{Type: "email", Body: []byte("second \x1b[2J"), Delay: time.Hour},
			settle.Message{Type: "sms", Body: []byte("third"), Delay: time.Hour, Unique: settle.Unique{Key: "k", For: time.Hour}}))

		counts := decodeAll[map[string]any](t, mustCall(t, with("queues", "-json")...))
		require.Len(t, counts, 1, "the row that reserves a unique key must not be listed as a queue")
		assert.Equal(t, []any{queue, 1.0, 2.0, nil}, []any{counts[0]["queue"], counts[0]["ready"], counts[0]["scheduled"], counts[0]["completed"]})

		ids := jobIDs(t, with("jobs", "list", queue)...)
		require.Len(t, ids, 3)
		assert.Equal(t, ids[:2], jobIDs(t, with("jobs", "list", "-type", "email", queue)...))
		assert.NotContains(t, mustCall(t, with("jobs", "list", queue)...)+mustCall(t, with("jobs", "show", queue, ids[1])...), "\x1b")

		assert.Equal(t, "1 job made due now\n", mustCall(t, with("jobs", "run", "-yes", "-text", "THIRD", queue)...))
		assert.Equal(t, "2 jobs cancelled\n", mustCall(t, with("jobs", "cancel", "-yes", "-state", "ready", queue)...))
		assert.Equal(t, ids[1:2], jobIDs(t, with("jobs", "list", queue)...))
		assert.Equal(t, exitNotFound, call(t, "", with("jobs", "show", queue, ids[0])...).code)

		t.Run("discovered", func(t *testing.T) {
			kind, address, err := parseURL(flags[1])
			require.NoError(t, err)
			at, err := openSQL(kind, address, defaultTable, nil)
			require.NoError(t, err)
			defer at.close()
			found, err := at.(*sqlBackend).discover(t.Context())
			require.NoError(t, err)
			assert.Contains(t, found.queues, flags[3])

			db := at.(*sqlBackend).db
			fifo := sqlq.Standard(uniqueName(), queue)
			fifo.FIFO = true
			require.NoError(t, engine.NewQueue(db, fifo).CreateTable(t.Context()))
			defer func() {
				_, err := db.DB.Exec(t.Context(), "DROP TABLE "+fifo.Name)
				assert.NoError(t, err)
			}()
			for name, want := range map[string]bool{flags[3]: false, fifo.Name: true} {
				b, err := (&sqlBackend{db: db, table: sqlq.Standard(name, queue)}).browser(t.Context())
				require.NoError(t, err)
				assert.Equal(t, want, b.Table().FIFO, name)
			}
		})
	})
}

func TestJobsList_PagesAcrossStatesAndSaysWhenItStops(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", "boom")
	for i := range 300 {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: fmt.Append(nil, "job ", i), Delay: time.Duration(i/200) * time.Hour}))
	}
	follow := func(code int, args ...string) (ids []string, calls int) {
		after := ""
		for more := true; more; calls++ {
			a := call(t, "", append([]string{"jobs", "list", "-json", "-after", after, "orders"}, args...)...)
			for _, job := range decodeAll[letter](t, a.out) {
				ids = append(ids, job.Job)
			}
			if _, after, more = strings.Cut(strings.TrimSpace(a.errs), "-after "); more {
				require.Equal(t, code, a.code, a.errs)
			}
		}
		return ids, calls
	}
	all := jobIDs(t, "jobs", "list", "-limit", "0", "orders")
	require.Len(t, all, 301)
	paged, calls := follow(exitOK, "-limit", "100")
	assert.Equal(t, all, paged)
	assert.Equal(t, 4, calls)
	found, calls := follow(exitPartial, "-text", "job 299", "-timeout", "1ns")
	assert.Equal(t, all[299:300], found)
	assert.Greater(t, calls, 1)
}

func TestJobsCancel_ChangesOnlyWhatWasConfirmed(t *testing.T) {
	table := sqlq.Standard("jobs", "orders")
	table.Priority = "priority"
	q := newQueueFile(t, table, "orders.dead", "boom")
	publish := func() { require.NoError(t, q.Publish(t.Context(), settle.Message{Type: "email"})) }
	publish()
	for args, code := range map[string]int{
		"cancel orders -type email":          exitUsage, // not a terminal
		"cancel orders -yes":                 exitUsage,
		"cancel orders -yes -type= -all":     exitUsage,
		"cancel orders -yes -type sms 2":     exitUsage,
		"cancel orders -yes -state dead":     exitUsage,
		"cancel ordres -yes -all":            exitUsage,
		"cancel orders.dead -yes -all":       exitUsage,
		"cancel orders -yes 99":              exitNotFound,
		"cancel orders -yes 1":               exitPartial, // job 1 is a dead letter
		"cancel orders -dry-run -all":        exitOK,
		"priority orders -yes 2":             exitUsage,
		"priority orders -yes -to -3 2":      exitOK,
		"list orders -state completed":       exitUsage,
		"list orders -after ready.nonsense!": exitUsage,
	} {
		a := call(t, "", append([]string{"jobs"}, strings.Fields(args)...)...)
		assert.Equal(t, code, a.code, "%s: %s", args, a.errs)
	}
	assert.Equal(t, -3, decodeAll[letter](t, mustCall(t, "jobs", "show", "-json", "orders", "2"))[0].Priority)

	answer := func(reply string, before func()) int {
		var out bytes.Buffer
		s := &shell{in: &terminalInput{before, strings.NewReader(reply)}, out: &out, errs: &out, interactive: true}
		code := s.run(t.Context(), []string{"settle", "jobs", "cancel", "-type", "email", "orders"})
		assert.Contains(t, out.String(), "permanently cancel 1 job?")
		return code
	}
	assert.Equal(t, exitFailed, answer("n\n", nil))
	assert.Equal(t, exitOK, answer("y\n", publish))
	assert.Equal(t, []string{"3"}, jobIDs(t, "jobs", "list", "-state", "ready", "orders"))
}

func TestQueues_CountsTheDeadLetterTable(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs_dead", "orders"), "unused.dead")
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("boom")}))
	a := call(t, "", "queues")
	assert.Contains(t, a.errs, "set -table to one of: jobs_dead")
	require.NoError(t, engine.NewQueue(q.Database(), sqlq.Standard("jobs", "orders")).CreateTable(t.Context()))
	counts := decodeAll[map[string]any](t, mustCall(t, "queues", "-json"))
	require.Len(t, counts, 1)
	assert.Equal(t, []any{"table:jobs_dead", 0.0, 1.0}, []any{counts[0]["dead_letter"], counts[0]["ready"], counts[0]["dead"]})
}

func TestDeadEdit_RedrivesTheNewBodyOnEveryServer(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, flags []string, queue string, q source) {
		dead := queue + deadSuffix
		with := func(args ...string) []string { return slices.Concat(flags, args) }
		seedDeadLetters(t, q, dead, `{"to":"other"}`, `{"to":"Tpyo"}`)
		found := decodeAll[letter](t, mustCall(t, with("dead", "list", "-json", "-newest", "-text", "tpyo", "-type", "order.created", dead)...))
		require.Len(t, found, 1)

		assert.Equal(t, exitUsage, call(t, "", with("dead", "edit", "-yes", "-body", `{"to":`, dead, found[0].ID)...).code)
		a := call(t, `{"to":"fixed"}`, with("dead", "edit", "-yes", dead, found[0].ID, "-")...)
		assert.Equal(t, "1 dead letter edited and redriven\n", a.out, a.errs)

		live := decodeAll[letter](t, mustCall(t, with("tail", "-json", queue)...))
		require.Len(t, live, 1)
		assert.Equal(t, []any{`{"to":"fixed"}`, "order.created", "customer-7", "eu"}, []any{*live[0].Body, live[0].Type, live[0].Key, live[0].Headers["tenant"]})
		left := decodeAll[letter](t, mustCall(t, with("dead", "list", "-json", "-each", dead)...))
		require.Len(t, left, 1)
		assert.JSONEq(t, `{"to":"other"}`, *left[0].Body)
	})
}

func TestJobsCancel_SelectsOneTenantByItsKey(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.enqueue(s.orders, 3, settle.Message{Key: "acme"})
		s.enqueue(s.orders, 2, settle.Message{Key: "acme-labs"})
		assert.Equal(t, "3 jobs cancelled\n", s.run("jobs cancel -yes -key acme orders").out)
		assert.Equal(t, 2, s.countRows(waitingRows+" AND msg_key = 'acme-labs'"))
	})
}
