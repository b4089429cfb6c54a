package main

import (
	"context"
	"encoding/json"
	"html"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestStatus_ReportsTheCompletedJobsOfARenamedQueue(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		s.enqueue(s.queueOf("before"), 2, settle.Message{})
		old := s.newApp()
		old.Consume(s.queueOf("before"), 1, failOrAck)
		s.runUntil(old, "jobs WHERE processed_at IS NOT NULL", 2)

		s.enqueue(s.queueOf("after"), 1, settle.Message{})
		a := s.newApp()
		a.Consume(s.queueOf("after"), 1, failOrAck)
		ctx, stop := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- a.Run(ctx) }()
		defer func() {
			stop()
			assert.NoError(t, <-done)
		}()
		s.awaitRows("jobs WHERE processed_at IS NOT NULL", 3)

		var printed struct{ Attention []map[string]any }
		require.EventuallyWithT(t, func(t *assert.CollectT) { // until the new worker has reported
			printed.Attention = nil
			status := s.run("status -check -json")
			require.Equal(t, exitOK, status.code, status.errs)
			require.NoError(t, json.Unmarshal([]byte(status.out), &printed))
			require.Len(t, printed.Attention, 1)
		}, sqltest.Deadline, 100*time.Millisecond)
		item := printed.Attention[0]
		assert.Equal(t, []any{"leftover-jobs", "info", "jobs/before"}, []any{item["kind"], item["severity"], item["queue"]})
		const step = "jobs delete -state completed jobs/before"
		assert.Contains(t, s.run("status").out, step)
		for _, ui := range []http.Handler{a.UI(), s.standaloneUIWithControl()} {
			page := html.UnescapeString(visit(ui, "", "").html)
			assert.Contains(t, page, "settle jobs delete -state completed 'jobs/before'")
			assert.Equal(t, 1, strings.Count(page, "settle jobs delete"))
		}
		assert.Equal(t, 3, s.countRows("jobs"), "nothing is deleted on a guess")

		assert.Equal(t, "2 jobs deleted\n", s.run(strings.Replace(step, "delete", "delete -yes", 1)).out)
		assert.NotContains(t, s.run("status").out, "jobs delete")
	})
}
