package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

func TestJobsDelete_SearchesTheOutboxForAllQueues(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.enqueue(s.orders, 1, settle.Message{Key: "robert"})
	require.NoError(t, s.box.Publisher().Publish(t.Context(), settle.Message{To: "orders", Key: "annette"}))
	const flags = " -key annette -outbox outbox -queue *"
	records := func() string { return sqltest.Dump(t, s.orders.Database(), "outbox") }

	unsent := s.run("jobs delete -yes" + flags)
	assert.NotEqual(t, exitOK, unsent.code)
	assert.Contains(t, unsent.errs, "unsent records")

	s.exec("UPDATE outbox SET processed_at = 1")
	assert.NotEqual(t, exitOK, s.run("jobs delete"+flags).code, "it needs a confirmation")
	dry := s.run("jobs delete -dry-run" + flags)
	assert.Equal(t, exitOK, dry.code)
	assert.Contains(t, dry.errs, `outbox "outbox" that match would be emptied`)
	assert.Contains(t, records(), "annette")
	erased := s.run("jobs delete -yes" + flags)
	assert.Equal(t, exitOK, erased.code)
	assert.Contains(t, erased.errs, `outbox "outbox" that match were emptied`)
	assert.NotContains(t, records(), "annette")
}
