package main

import (
	"context"
	"fmt"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// shellWords splits a command line as a shell does.
func shellWords(t *testing.T, command string) []string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	words, err := exec.CommandContext(ctx, "sh", "-c", "printf '%s\\0' "+command).Output()
	require.NoError(t, err)
	return strings.Split(strings.TrimSuffix(string(words), "\x00"), "\x00")
}

// hint returns the arguments of the redrive command that `dead list` suggested.
func hint(t *testing.T, a callResult) []string {
	t.Helper()
	_, command, found := strings.Cut(a.errs, "redrive the first row: settle")
	require.True(t, found, a.errs)
	return shellWords(t, command)
}

func bodies(t *testing.T, args ...string) (all []string) {
	t.Helper()
	for _, l := range decodeAll[letter](t, mustCall(t, args...)) {
		all = append(all, *l.Body)
	}
	return all
}

func TestDead_RejectsLiveQueue(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, flags []string, queue string, q source) {
		run := func(args ...string) callResult { return call(t, "", slices.Concat(flags, args)...) }
		seedDeadLetters(t, q, queue+deadSuffix) // declares the queues
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("pending")}))
		for _, args := range [][]string{
			{"dead", "delete", "-all", "-yes", queue},
			{"dead", "delete", "-all", queue},
			{"dead", "redrive", "-cause", "timeout", queue},
			{"dead", "list", queue},
		} {
			a := run(args...)
			assert.Equal(t, exitUsage, a.code, "%v: %s", args, a.errs)
			assert.Contains(t, a.errs, `did you mean "`+queue+`.dead"? Add -allow-live`, args)
			assert.Empty(t, a.out)
		}
		a := run("dead", "delete", "-all", "-yes", "-allow-live", queue)
		assert.Equal(t, "1 dead letter deleted\n", a.out, a.errs)
	})
}

func TestDead_RejectsLiveQueueOfDelayedJobs(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	require.Zero(t, call(t, "later", "publish", "-delay", "1h", "live").code)
	for _, args := range [][]string{{"delete", "-all", "-yes", "live"}, {"delete", "-yes", "live", "1"}, {"show", "live", "1"}, {"redrive", "-all", "-from", "live", "live"}} {
		assert.Contains(t, call(t, "", append([]string{"dead"}, args...)...).errs, "is a live queue", args)
	}
	assert.Equal(t, []string{"later"}, bodies(t, "tail", "-json", "live"))
}

func TestDeadList_HintSelectsExactlyItsRow(t *testing.T) {
	long := strings.Repeat("a very long cause ", 6)
	for _, c := range []struct{ row, other string }{
		{"timeout", "charged twice after timeout"},
		{"timeout", "Timeout"},
		{"order 10031: timeout", "order 10032: refund: timeout"},
		{long + "one", long + "two"},
		{"two\nlines", "two\tlines"},
		{"-all 'x' $HOME …", "-all 'x' $HOME and more"},
	} {
		t.Run("", func(t *testing.T) {
			newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", c.row, c.other, c.row)
			assert.Equal(t, "2 dead letters redriven\n", mustCall(t, hint(t, call(t, "", "dead", "list", "orders.dead"))...))
			assert.Equal(t, []string{c.other}, bodies(t, "dead", "list", "-each", "-json", "orders.dead"))
		})
	}
}

func TestDeadList_HintKeepsTheFilters(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", "order 10031: timeout", "order 10032: timeout", "order 20033: timeout")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.SQL().Exec("UPDATE jobs SET retry_after = ? WHERE id = 1", time.Now().Add(-3*time.Hour).UnixMicro())
	require.NoError(t, err)
	mustCall(t, hint(t, call(t, "", "dead", "list", "-since", "1h", "-cause", "order 1", "orders.dead"))...)
	assert.Equal(t, []string{"order 10032: timeout"}, bodies(t, "tail", "-json", "orders"))
}

func TestDead_DryRunChangesNothing(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", "timeout", "declined", "timeout")
	assert.Equal(t, "dry run: 2 dead letters would be deleted\n", mustCall(t, "dead", "delete", "-dry-run", "-cause", "timeout", "orders.dead"))
	assert.JSONEq(t, `{"done":0,"dry_run":true,"matched":3,"refused":0,"refusals":[]}`, mustCall(t, "dead", "redrive", "-dry-run", "-json", "-all", "orders.dead"))
	assert.Equal(t, exitNotFound, call(t, "", "dead", "delete", "-dry-run", "orders.dead", "1", "99").code)
	assert.Len(t, bodies(t, "dead", "list", "-each", "-json", "orders.dead"), 3)
}

func TestDead_RejectsSelectionsThatMeanMoreThanTheySay(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", "timeout")
	for _, flags := range [][]string{{"-cause", "", "-since", "1h"}, {"-until=-24h"}, {"-cause-id", "timeout"}} {
		assert.Equal(t, exitUsage, call(t, "", slices.Concat([]string{"dead", "delete", "-yes"}, flags, []string{"orders.dead"})...).code, flags)
	}
	assert.Len(t, bodies(t, "dead", "list", "-each", "-json", "orders.dead"), 1)
}

func TestUnknownQueue_IsReportedWithClosestNames(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "default"), "default.dead", "timeout")
	for _, args := range [][]string{
		{"dead", "redrive", "-all", "-to", "defualt", "default.dead"},
		{"dead", "redrive", "-all", "-to", "nothing-like-it", "default.dead"},
		{"dead", "redrive", "-all", "-from", "defualt", "default.dead"},
		{"dead", "delete", "-all", "-yes", "defualt.dead"},
		{"dead", "list", "defualt.dead"},
		{"depth", "defualt"},
		{"depth", "-dead", "defualt.dead", "default"},
		{"tail", "Default"},
		{"publish", "defaul"},
	} {
		a := call(t, "body", args...)
		assert.Equal(t, exitUsage, a.code, args)
		assert.Contains(t, a.errs, "(closest: default", args)
		assert.Contains(t, a.errs, "-allow-unknown", args)
	}
	idle := call(t, "", "depth", "emails")
	assert.Zero(t, idle.code, "an empty queue has no rows, and monitoring must keep working")
	assert.Contains(t, idle.errs, `"emails" is empty or unknown`)
	assert.Empty(t, call(t, "", "depth", "default").errs)
	assert.Equal(t, "1 dead letter redriven\n", mustCall(t, "dead", "redrive", "-all", "-to", "defualt", "-allow-unknown", "default.dead"))
}

func TestRedrive_ToUnknownQueueKeepsTheDeadLetter(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, flags []string, queue string, q source) {
		dead := queue + deadSuffix
		seedDeadLetters(t, q, dead, "timeout")
		a := call(t, "", slices.Concat(flags, []string{"dead", "redrive", "-all", "-to", queue + "x", dead})...)
		assert.NotZero(t, a.code)
		assert.Contains(t, a.errs, queue+"x")
		assert.Equal(t, "1 dead letter redriven\n", mustCall(t, slices.Concat(flags, []string{"dead", "redrive", "-all", "-to", queue, dead})...))
	})
}

// The queue column is an integer, so a text placeholder for the unknown origin of a dead letter would
// not be a valid value. Listing and deleting must still work.
func TestDeadList_WorksWithTypedGroupColumn(t *testing.T) {
	t.Parallel()
	url := services.URL(t, services.Postgres)
	db, err := postgres.Open(url, postgres.Options{})
	require.NoError(t, err)
	defer db.Close()
	table := uniqueName()
	_, err = db.SQL().Exec(fmt.Sprintf(`CREATE TABLE %s (id bigserial PRIMARY KEY, queue int NOT NULL, attempt int NOT NULL, payload bytea NOT NULL);
		INSERT INTO %[1]s (queue, attempt, payload) VALUES (1, 1, 'pending'), (9, 4, 'failed')`, table))
	require.NoError(t, err)
	defer func() {
		_, err := db.SQL().Exec("DROP TABLE " + table)
		assert.NoError(t, err)
	}()
	flags := []string{"-url", url, "-table", table, "dead"}
	assert.Equal(t, []string{"failed"}, bodies(t, append(flags, "list", "-each", "-json", "9")...))
	assert.Contains(t, call(t, "", append(flags, "delete", "-all", "-yes", "1")...).errs, "is a live queue")
	assert.Equal(t, "1 dead letter deleted\n", mustCall(t, append(flags, "delete", "-all", "-yes", "9")...))
}

func TestIsTypo_SparesSiblingQueues(t *testing.T) {
	t.Parallel()
	for name, known := range map[string]string{"defualt": "default", "email": "emails", "ORDERS": "orders", "order_events": "order-events", "notifcaitons": "notifications"} {
		assert.True(t, isTypo(name, known), name)
	}
	for name, known := range map[string]string{"emails-us": "emails-eu", "shard_2": "shard_1", "jobs.b": "jobs.a", "b": "a", "low": "high", "import": "export", "orders2": "orders"} {
		assert.False(t, isTypo(name, known), name)
	}
}

func TestDeadShow_OutputIsBounded(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	deep := strings.Repeat("[", 10_000) + strings.Repeat("]", 10_000)
	large := "x" + strings.Repeat("é", display.Limit)
	require.NoError(t, q.Publish(t.Context(),
		settle.Message{To: "orders.dead", Body: []byte(deep)},
		settle.Message{To: "orders.dead", Body: []byte(large), Headers: settle.Headers{"a": large, "b": large}}))

	assert.Less(t, len(mustCall(t, "dead", "show", "orders.dead", "1")), len(deep)+1000)
	shown := mustCall(t, "dead", "show", "orders.dead", "2")
	assert.Less(t, len(shown), 2*display.Limit+1000)
	assert.Contains(t, shown, "(truncated; -raw prints the whole body)")
	assert.Contains(t, shown, "(truncated; -json prints every field)")
	assert.True(t, large == mustCall(t, "dead", "show", "-raw", "orders.dead", "2"))
	assert.Contains(t, mustCall(t, "dead", "list", "-each", "orders.dead"), "xééé")
	for _, args := range [][]string{{"dead", "list", "-each", "-json", "orders.dead"}, {"tail", "-json", "orders.dead"}} {
		assert.True(t, slices.Equal([]string{deep, large}, bodies(t, args...)), "%v prints whole bodies", args)
	}
}

func TestDeadList_ReadsOnlyPreviews(t *testing.T) {
	const size, letters = 2 << 20, 5
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	for range letters {
		require.NoError(t, q.Publish(t.Context(), settle.Message{To: "orders.dead", Body: []byte(strings.Repeat("x", size))}))
	}
	for _, args := range [][]string{
		{"dead", "list", "orders.dead"},
		{"dead", "list", "-each", "orders.dead"},
		{"tail", "orders.dead"},
		{"dead", "redrive", "-cause-id", causeID(""), "orders.dead"},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		mustCall(t, args...)
		runtime.ReadMemStats(&after)
		assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(size*letters/2), args)
	}
}
