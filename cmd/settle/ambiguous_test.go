package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestHelp_IsACommand(t *testing.T) {
	t.Parallel()
	for typed, same := range map[string]string{
		"help": "-help", "help publish": "publish -help", "help dead": "dead -help", "help dead redrive": "dead redrive -help", "jobs help list": "jobs list -help",
	} {
		assert.Equal(t, mustCall(t, strings.Fields(same)...), mustCall(t, strings.Fields(typed)...), typed)
	}
	for _, unknown := range []string{"absent", "amqp://u:s3cret@h"} {
		a := call(t, "", "help", unknown)
		assert.Equal(t, exitUsage, a.code)
		assert.NotContains(t, a.errs, "s3cret")
	}
}

func TestTable_WithUnknownTimeColumnIsNotChanged(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, flags []string, queue string, standard source) {
		db := standard.(interface{ Database() *engine.Database }).Database()
		table := sqlq.Standard(uniqueName(), queue)
		table.ProcessedAt = "done_at"
		q := engine.NewQueue(db, table)
		require.NoError(t, q.CreateTable(t.Context()))
		defer func() {
			_, err := db.DB.Exec(t.Context(), "DROP TABLE "+table.Name)
			assert.NoError(t, err)
		}()
		require.NoError(t, q.Publish(t.Context(), settle.Message{}, settle.Message{}))
		_, err := db.DB.Exec(t.Context(), "UPDATE "+table.Name+" SET done_at = created_at WHERE id = 1")
		require.NoError(t, err)
		run := func(args string) callResult {
			return call(t, "", append([]string{flags[0], flags[1], "-table", table.Name}, strings.Fields(args)...)...)
		}

		for _, args := range []string{"jobs cancel -all -yes " + queue, "dead delete -allow-live -all -yes " + queue, "ui -listen 127.0.0.1:0"} {
			a := run(args)
			require.Equal(t, exitUsage, a.code, args)
			assert.Contains(t, a.errs, "-column ProcessedAt=done_at", args)
		}
		for _, args := range []string{"queues", "depth " + queue, "jobs list " + queue} {
			a := run(args)
			assert.Zero(t, a.code, args)
			assert.Equal(t, 1, strings.Count(a.errs, "-column ProcessedAt=done_at"), args)
		}
		assert.Equal(t, callResult{out: "dry run: 2 jobs would be cancelled\n"}, run("-column ProcessedAt= jobs cancel -all -dry-run "+queue))
		assert.Equal(t, callResult{out: "1 job cancelled\n"}, run("-column ProcessedAt=done_at jobs cancel -all -yes "+queue))
	})
}

func TestJobKey_IsTheKeyOfATypedJob(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	for _, name := range []string{"index", "index:user"} {
		id, err := job.Define[int](name).Enqueue(t.Context(), q, 1, job.Unique("user:7"))
		require.NoError(t, err)
		a := call(t, `{"id":7}`+"\n"+`{"id":8}`, "publish", "-type", name, "-job-key", "user:{.id}", "orders")
		assert.Equal(t, callResult{out: "1 message published, 1 duplicate skipped\n"}, a)
		assert.Equal(t, []string{id}, jobIDs(t, "jobs", "list", "-type", name, "-job-key", "user:7", "orders"))
	}
	for _, args := range []string{
		"publish -job-key k", "publish -type t -job-key k -unique k", "publish -type \x01 -job-key k",
		"jobs list -job-key k", "jobs cancel -yes -type index -job-key=", "jobs cancel -yes -all -job-key k",
	} {
		assert.Equal(t, exitUsage, call(t, "1", append(strings.Fields(args), "orders")...).code, args)
	}
}
