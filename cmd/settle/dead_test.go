package main

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// newQueueFile creates the SQLite database app.db in a temporary working directory and points
// SETTLE_URL at it. It creates the table, and adds one dead letter per reason to the queue dead.
func newQueueFile(t *testing.T, table sqlq.Table, dead string, reasons ...string) *sqlite.Queue {
	t.Helper()
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	q := db.Queue(table)
	require.NoError(t, q.CreateTable(t.Context()))
	seedDeadLetters(t, q, dead, reasons...)
	return q
}

// terminalInput simulates a user at a prompt. It calls before, if set, ahead of the first read.
type terminalInput struct {
	before func()
	reply  io.Reader
}

func (p *terminalInput) Read(b []byte) (int, error) {
	if p.before != nil {
		p.before()
		p.before = nil
	}
	return p.reply.Read(b)
}

func TestDeadDelete_AsksFirstAndDeletesOnlyWhatWasConfirmed(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", "timeout", "timeout")
	left := func() int {
		return len(decodeAll[letter](t, mustCall(t, "dead", "list", "-each", "-json", "orders.dead")))
	}

	a := call(t, "y\n", "dead", "delete", "-all", "orders.dead")
	assert.Equal(t, exitUsage, a.code, "cannot confirm without a terminal")
	assert.Contains(t, a.errs, "add -yes")
	assert.Equal(t, 2, left())

	ask := func(in io.Reader) int {
		s := &shell{in: in, out: io.Discard, errs: io.Discard, interactive: true}
		return s.run(t.Context(), []string{"settle", "dead", "delete", "-all", "orders.dead"})
	}
	for _, answer := range []string{"\n", "n\n", ""} {
		assert.Equal(t, exitFailed, ask(strings.NewReader(answer)))
		assert.Equal(t, 2, left())
	}
	assert.Zero(t, ask(&terminalInput{before: func() { seedDeadLetters(t, q, "orders.dead", "another") }, reply: strings.NewReader("yes\n")}))
	assert.Equal(t, 1, left(), "the dead letter added after the prompt must remain")
}

// A mistyped command must not redrive or delete the whole queue. A missing or contradictory selection
// is a usage error, and a selection that matches nothing changes nothing.
func TestDeadChange_RequiresExplicitSelection(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", "timeout")
	for _, change := range [][]string{{"redrive"}, {"delete", "-yes"}} {
		args := append([]string{"dead"}, change...)
		assert.Equal(t, exitUsage, call(t, "", append(args, "orders.dead")...).code)
		assert.Equal(t, exitUsage, call(t, "", append(args, "-all", "-cause", "other", "orders.dead")...).code)
		assert.Equal(t, "0 dead letters", mustCall(t, append(args, "-cause", "other", "orders.dead")...)[:14])
		assert.Equal(t, exitNotFound, call(t, "", append(args, "orders.dead", "4711")...).code)
	}
	assert.Len(t, decodeAll[letter](t, mustCall(t, "dead", "list", "-json", "-each", "orders.dead")), 1)
}

// A row without headers does not record its original queue, and the name "failed" does not imply one. The command
// must ask for the destination instead of guessing it.
func TestRedrive_UnknownOriginNeedsFromOrTo(t *testing.T) {
	forgetOrigins(t, newQueueFile(t, sqlq.Standard("jobs", "orders"), "failed", "timeout", "timeout"))
	assert.Empty(t, decodeAll[causeGroup](t, mustCall(t, "dead", "list", "-json", "failed"))[0].From)
	a := call(t, "", "dead", "redrive", "-all", "failed")
	assert.Equal(t, exitPartial, a.code)
	assert.Contains(t, a.errs, "add -from QUEUE")
	assert.Equal(t, "1 dead letter redriven\n", mustCall(t, "dead", "redrive", "-to", "elsewhere", "-allow-unknown", "failed", "1"))
	assert.Equal(t, "1 dead letter redriven\n", mustCall(t, "dead", "redrive", "-all", "-from", "orders", "failed"))
	for _, queue := range []string{"elsewhere", "orders"} {
		assert.Len(t, decodeAll[letter](t, mustCall(t, "tail", "-json", queue)), 1, queue)
	}
}

// forgetOrigins makes the dead letters look like those of an earlier release.
func forgetOrigins(t *testing.T, q *sqlite.Queue) {
	sqltest.Exec(t, q.Database(), "UPDATE jobs SET headers = NULL")
}

// Dead letters in the queue's own table may not record their origin, so -from must not count as a
// selection there. In a separate dead-letter table, it does.
func TestDeadDelete_FromIsNoSelectionWithoutRecordedOrigin(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "failed", "timeout")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Queue(sqlq.Standard("jobs_dead", "orders")).CreateTable(t.Context()))
	seedDeadLetters(t, q, "table:jobs_dead", "timeout")

	a := call(t, "", "dead", "delete", "-yes", "-from", "emails", "failed")
	assert.Equal(t, exitUsage, a.code)
	assert.Contains(t, a.errs, "add -all")
	assert.Len(t, decodeAll[letter](t, mustCall(t, "dead", "list", "-each", "-json", "failed")), 1)
	assert.Equal(t, "1 dead letter deleted\n", mustCall(t, "dead", "delete", "-yes", "-from", "orders", "table:jobs_dead"), "a row in a dead-letter table keeps its queue name")
}

func TestColumnFlag_MapsCustomColumnNames(t *testing.T) {
	custom := sqlq.Table{Name: "mail", ID: "nr", Payload: "body", Attempt: "attempt", RetryAfter: "retry_after", LockedUntil: "locked_until", Cause: "why", Headers: "headers", Key: "msg_key", ProcessedAt: "processed_at"}
	dead := custom
	dead.Name = "mail_dead"
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	t.Setenv("SETTLE_TABLE", "mail")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	q := db.Queue(custom)
	require.NoError(t, q.CreateTable(t.Context()))
	require.NoError(t, db.Queue(dead).CreateTable(t.Context()))
	seedDeadLetters(t, q, "mail_dead", "timeout")

	a := call(t, "", "dead", "list", "mail_dead")
	assert.Equal(t, exitUsage, a.code)
	assert.Contains(t, a.errs, "-column ID=")
	named := []string{"-column", "ID=nr", "-column", "Payload=body", "-column", "Cause=why"}
	assert.Equal(t, "timeout", decodeAll[causeGroup](t, mustCall(t, append(named, "dead", "list", "-json", "mail_dead")...))[0].Cause)
	assert.Equal(t, "1 dead letter redriven\n", mustCall(t, append(named, "dead", "redrive", "-all", "mail_dead")...))
	assert.Len(t, decodeAll[letter](t, mustCall(t, append(named, "tail", "-json", "mail")...)), 1)
}

// Bodies and causes are untrusted, so their control characters must not reach the terminal.
func TestOutput_OmitsTerminalControlCharacters(t *testing.T) {
	q := newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", "\x1b[2Jtimeout\u202e\u009b31m\nsecond line")
	require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("\x1b]0;title\a")}))
	for _, args := range [][]string{{"dead", "list", "orders.dead"}, {"dead", "list", "-each", "orders.dead"}, {"dead", "show", "orders.dead", "1"}, {"tail", "orders"}} {
		a := call(t, "", args...)
		require.Zero(t, a.code, a.errs)
		assert.NotContains(t, a.out+a.errs, "\x1b")
		assert.NotContains(t, a.out+a.errs, "\u202e")
		assert.NotContains(t, a.out+a.errs, "\u009b")
		assert.NotContains(t, a.out+a.errs, "\a")
	}
}

// Three of four causes match every part of the pattern. Only those are selected, and Limit counts
// matching dead letters instead of scanned ones.
func TestCausePattern_SelectsOnlyFullMatches(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead",
		"order 10031 by mail: timeout", "order 10032 by shop: timeout", "order 10033 by shop: timeout", "order 10034 by shop: timeout")
	const pattern = "order … shop…: timeout"
	db, err := openSQL("sqlite", "app.db", "jobs", nil)
	require.NoError(t, err)
	defer db.close()
	q, err := db.dead(t.Context(), "orders.dead", "")
	require.NoError(t, err)
	shown := 0
	shops := action.Selection{Cause: pattern}.LetterFilter()
	require.NoError(t, q.Walk(t.Context(), deadletter.Query{Filter: shops, Limit: 2}, func(*deadletter.Letter) deadletter.Action {
		shown++
		return deadletter.ActionKeep
	}))
	assert.Equal(t, 2, shown)
	assert.Equal(t, "3 dead letters redriven\n", mustCall(t, "dead", "redrive", "-cause", pattern, "orders.dead"))
}

// The suggested redrive command must address the same queue, so it repeats the flags that differ from
// the environment. Placeholders stand in for the URL and the token.
func TestDeadList_HintRepeatsFlagsWithoutSecrets(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", "timeout")
	next := func(flags ...string) string { return call(t, "", append(flags, "dead", "list", "orders.dead")...).errs }
	assert.Contains(t, next(), ": settle dead redrive")
	assert.Contains(t, next("-url", "sqlite:app.db", "-table", "jobs"), ": settle dead redrive")
	assert.Contains(t, call(t, "", "dead", "list", "-from", "orders", "orders.dead").errs, "redrive -cause-id "+causeID("timeout")+" -from orders orders.dead")

	t.Setenv("SETTLE_URL", "amqp://elsewhere/")
	t.Setenv("SETTLE_TABLE", "other")
	t.Setenv("SETTLE_TOKEN", "")
	typed := next("-url", "sqlite:app.db", "-table", "jobs", "-token", "secret")
	assert.Contains(t, typed, ": settle -url URL -token TOKEN -table jobs dead redrive")
	assert.NotContains(t, typed, "secret")
}

// The list shows line breaks and unusual white space in a cause as "…". Passing the displayed text to
// -cause must select the same dead letters.
func TestCausePattern_MatchesDisplayedMultilineCause(t *testing.T) {
	const cause = "query failed:\n\tno  such table\u00a0x"
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "orders.dead", cause, cause, "query failed: timeout")
	a := call(t, "", "dead", "list", "orders.dead")
	shown := "query failed:…no…such table…x"
	assert.Contains(t, a.out, shown)
	assert.Equal(t, "2 dead letters redriven\n", mustCall(t, "dead", "redrive", "-cause", shown, "orders.dead"))
	assert.Equal(t, exitUsage, call(t, "", "dead", "redrive", "-cause", "…", "orders.dead").code, "a pattern that matches every cause must be rejected")
}
