package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// file is a database with letters, which the environment names.
func file(t *testing.T, table sqlq.Table, dead string, reasons ...string) *sqlite.Queue {
	t.Helper()
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	q := db.Queue(table)
	require.NoError(t, q.CreateTable(t.Context()))
	bury(t, q, dead, reasons...)
	return q
}

// person answers a question, and does something before.
type person struct {
	before func()
	says   io.Reader
}

func (p *person) Read(b []byte) (int, error) {
	if p.before != nil {
		p.before()
		p.before = nil
	}
	return p.says.Read(b)
}

func TestDeleteAsksFirstAndDeletesNoMoreThanItAskedAbout(t *testing.T) {
	q := file(t, sqlq.Standard("jobs", "orders"), "orders.dead", "timeout", "timeout")
	left := func() int { return len(read[letter](t, must(t, "dead", "list", "-each", "-json", "orders.dead"))) }

	a := call(t, "y\n", "dead", "delete", "-all", "orders.dead")
	assert.Equal(t, exitUsage, a.code, "nobody was asked")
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
	assert.Zero(t, ask(&person{before: func() { bury(t, q, "orders.dead", "another") }, says: strings.NewReader("yes\n")}))
	assert.Equal(t, 1, left(), "what died after the question")
}

// If there was no letter to ask about, none that dies meanwhile is deleted.
func TestNothingToAskAboutIsNothingToDelete(t *testing.T) {
	q := file(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	c := &deadSelection{queue: q.DeadLetters("orders.dead")}
	n, err := (&shell{errs: io.Discard, interactive: true}).confirmDelete(t.Context(), c, 0)
	require.NoError(t, err)
	assert.Zero(t, n)
	assert.False(t, c.filter.Only(&deadletter.Letter{ID: "1"}))
}

// A slip of the fingers must not move all there is.
func TestChangesSayWhichLettersAreMeant(t *testing.T) {
	file(t, sqlq.Standard("jobs", "orders"), "orders.dead", "timeout")
	for _, change := range [][]string{{"send-back"}, {"delete", "-yes"}} {
		args := append([]string{"dead"}, change...)
		assert.Equal(t, exitUsage, call(t, "", append(args, "orders.dead")...).code)
		assert.Equal(t, exitUsage, call(t, "", append(args, "-all", "-cause", "other", "orders.dead")...).code)
		assert.Equal(t, "0 dead letters", must(t, append(args, "-cause", "other", "orders.dead")...)[:14])
		assert.Equal(t, exitNotFound, call(t, "", append(args, "orders.dead", "4711")...).code)
	}
	assert.Len(t, read[letter](t, must(t, "dead", "list", "-json", "-each", "orders.dead")), 1)
}

// A row does not say where it came from: nobody guesses.
func TestAPlaceWithAnotherName(t *testing.T) {
	file(t, sqlq.Standard("jobs", "orders"), "failed", "timeout", "timeout")
	assert.Empty(t, read[causeGroup](t, must(t, "dead", "list", "-json", "failed"))[0].From)
	a := call(t, "", "dead", "send-back", "-all", "failed")
	assert.Equal(t, exitPartial, a.code)
	assert.Contains(t, a.errs, "add -from QUEUE")
	assert.Equal(t, "1 dead letter redriven\n", must(t, "dead", "send-back", "-to", "elsewhere", "-allow-unknown", "failed", "1"))
	assert.Equal(t, "1 dead letter redriven\n", must(t, "dead", "send-back", "-all", "-from", "orders", "failed"))
	for _, queue := range []string{"elsewhere", "orders"} {
		assert.Len(t, read[letter](t, must(t, "tail", "-json", queue)), 1, queue)
	}
}

// Where letters do not say which queue they came from, -from leaves none out: it must not pass for a choice.
func TestFromIsNoChoiceInAGroup(t *testing.T) {
	q := file(t, sqlq.Standard("jobs", "orders"), "failed", "timeout")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	require.NoError(t, db.Queue(sqlq.Standard("jobs_dead", "orders")).CreateTable(t.Context()))
	bury(t, q, "table:jobs_dead", "timeout")

	a := call(t, "", "dead", "delete", "-yes", "-from", "emails", "failed")
	assert.Equal(t, exitUsage, a.code)
	assert.Contains(t, a.errs, "add -all")
	assert.Len(t, read[letter](t, must(t, "dead", "list", "-each", "-json", "failed")), 1)
	assert.Equal(t, "1 dead letter deleted\n", must(t, "dead", "delete", "-yes", "-from", "orders", "table:jobs_dead"), "a row of another table keeps its group")
}

func TestATableWithNamesOfItsOwn(t *testing.T) {
	own := sqlq.Table{Name: "mail", ID: "nr", Payload: "body", Attempt: "attempt", RetryAfter: "retry_after", LockedUntil: "locked_until", Cause: "why", Headers: "headers", Key: "msg_key", ProcessedAt: "processed_at"}
	dead := own
	dead.Name = "mail_dead"
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	t.Setenv("SETTLE_TABLE", "mail")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	q := db.Queue(own)
	require.NoError(t, q.CreateTable(t.Context()))
	require.NoError(t, db.Queue(dead).CreateTable(t.Context()))
	bury(t, q, "mail_dead", "timeout")

	a := call(t, "", "dead", "list", "mail_dead")
	assert.Equal(t, exitUsage, a.code)
	assert.Contains(t, a.errs, "-column ID=")
	named := []string{"-column", "ID=nr", "-column", "Payload=body", "-column", "Cause=why"}
	assert.Equal(t, "timeout", read[causeGroup](t, must(t, append(named, "dead", "list", "-json", "mail_dead")...))[0].Cause)
	assert.Equal(t, "1 dead letter redriven\n", must(t, append(named, "dead", "send-back", "-all", "mail_dead")...))
	assert.Len(t, read[letter](t, must(t, append(named, "tail", "-json", "mail")...)), 1)
}

// What a stranger wrote into a message must not reach the terminal as commands.
func TestNothingOfAMessageIsInterpreted(t *testing.T) {
	q := file(t, sqlq.Standard("jobs", "orders"), "orders.dead", "\x1b[2Jtimeout\u202e\u009b31m\nsecond line")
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

// A pattern means what it says in all its parts, and a limit counts what is meant.
func TestAPatternMeansNoOthers(t *testing.T) {
	file(t, sqlq.Standard("jobs", "orders"), "orders.dead",
		"order 10031 by mail: timeout", "order 10032 by shop: timeout", "order 10033 by shop: timeout", "order 10034 by shop: timeout")
	const pattern = "order … shop…: timeout"
	db, err := openSQL("sqlite", "app.db", "jobs", nil)
	require.NoError(t, err)
	defer db.close()
	q, err := db.dead(t.Context(), "orders.dead", "")
	require.NoError(t, err)
	shown := 0
	shops := deadletter.Filter{Only: func(l *deadletter.Letter) bool { return matchesPattern(l.Cause, pattern) }}
	require.NoError(t, q.Walk(t.Context(), deadletter.Query{Filter: shops, Limit: 2}, func(*deadletter.Letter) deadletter.Action {
		shown++
		return deadletter.ActionKeep
	}))
	assert.Equal(t, 2, shown)
	assert.Equal(t, "3 dead letters redriven\n", must(t, "dead", "send-back", "-cause", pattern, "orders.dead"))
}

// A call that ended early does not know what became of the letters that it had not reached: they are not told as gone.
func TestACallThatEndsEarlySaysOnlyThat(t *testing.T) {
	file(t, sqlq.Standard("jobs", "orders"), "orders.dead")
	for _, refused := range []int{0, 1} {
		var out strings.Builder
		s := &shell{out: &out, errs: io.Discard}
		all := s.commands()
		all.Command("dead").Command("send-back").Action = func(ctx context.Context, cmd *cli.Command) error {
			return s.changeDead(ctx, cmd, deadChange{done: "redriven", do: func(context.Context, deadletter.Queue, deadletter.Filter, deadletter.Options) (deadletter.Result, error) {
				return deadletter.Result{Done: 2, Refused: refused}, errors.New("the server is away")
			}})
		}
		err := all.Run(t.Context(), []string{"settle", "dead", "send-back", "orders.dead", "1", "2", "3", "4"})
		assert.EqualError(t, err, "the server is away")
		assert.Equal(t, exitFailed, exitCode(t.Context(), err))
		assert.Equal(t, "2 dead letters redriven\n", out.String())
	}
}

// What the command says to type next is about the same queues, and has no password in it.
func TestWhatToTypeNextLeadsToTheSameLetters(t *testing.T) {
	file(t, sqlq.Standard("jobs", "orders"), "orders.dead", "timeout")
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

// The cause that is shown finds its letters, also if it cannot be shown as it is.
func TestACauseOfSeveralLinesIsFound(t *testing.T) {
	const cause = "query failed:\n\tno  such table\u00a0x"
	file(t, sqlq.Standard("jobs", "orders"), "orders.dead", cause, cause, "query failed: timeout")
	a := call(t, "", "dead", "list", "orders.dead")
	shown := "query failed:…no…such table…x"
	assert.Contains(t, a.out, shown)
	assert.Equal(t, "2 dead letters redriven\n", must(t, "dead", "send-back", "-cause", shown, "orders.dead"))
	assert.Equal(t, exitUsage, call(t, "", "dead", "send-back", "-cause", "…", "orders.dead").code, "that is all there are")
}
