package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// setUpManualDatabase creates the database and the input file that the manual's examples use.
func setUpManualDatabase(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	orders := db.Queue(sqlq.Standard("jobs", "orders"))
	require.NoError(t, orders.CreateTable(t.Context()))
	ctl := control.New(db, control.Options{})
	require.NoError(t, ctl.CreateTable(t.Context()))
	registerSources(t, ctl, orders, db.Queue(sqlq.Standard("jobs", "emails")))
	seedDeadLetters(t, orders, "orders.dead",
		"!charge order 10031: bank.example: timeout", "!charge order 10032: bank.example: timeout", "order 10033: the customer is unknown",
		"!charge order 10034: bank.example: timeout", "!charge order 10035: bank.example: timeout")
	for _, body := range []string{`{"to":"a@example.com","order":10028}`, `{"to":"b@example.com","order":10029}`, `{"to":"c@example.com","order":10030}`} {
		require.NoError(t, orders.Publish(t.Context(), settle.Message{To: "emails", Type: "email.send", Body: []byte(body)}))
	}
	// Set the times so that the output is the same on every run.
	three := time.Date(2026, 12, 17, 3, 0, 0, 0, time.UTC).UnixMicro()
	created := time.Now().Add(-42*time.Minute - 5*time.Second).UnixMicro()
	_, err = db.SQL().Exec("UPDATE jobs SET retry_after = ? + id * 7000000, created_at = ?, payload = CASE WHEN queue = 'emails' THEN payload ELSE '{\"order\":' || (10030 + id) || ',\"amount\":\"31.00\"}' END", three, created)
	require.NoError(t, err)
	require.NoError(t, outbox.New(db, outbox.Standard("outbox"), outbox.Options{}).CreateTable(t.Context()))
	require.NoError(t, (&schedule.Scheduler{DB: db}).CreateTable(t.Context()))
	_, err = db.SQL().Exec("INSERT INTO schedules VALUES ('invoices: 30 6 * * mon-fri', '2026-01-15T06:30:00Z')")
	require.NoError(t, err)
	require.NoError(t, os.WriteFile("refunds.txt", []byte("{\"order\":10031}\n{\"order\":10032}\n"), 0o644))
}

// Runs the commands in the console blocks of docs/command-line.md, and compares their output with the
// page. Set SETTLE_GOLDEN=write to update the page instead.
func TestManual_ExamplesMatchOutput(t *testing.T) {
	path, err := filepath.Abs("../../docs/command-line.md")
	require.NoError(t, err)
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	setUpManualDatabase(t)

	var rendered strings.Builder
	calls := 0
	inside := false
	for text := range strings.Lines(string(page)) {
		command, isCall := strings.CutPrefix(text, "$ ")
		switch {
		case strings.HasPrefix(text, "```"):
			inside = strings.HasPrefix(text, "```console")
		case inside && isCall:
			rendered.WriteString(text)
			runManualCommand(t, &rendered, strings.TrimSpace(command))
			calls++
			continue
		case inside:
			continue // skip the old output; runManualCommand has written the new output
		}
		rendered.WriteString(text)
	}
	assert.Greater(t, calls, 8)
	if os.Getenv("SETTLE_GOLDEN") == "write" {
		require.NoError(t, os.WriteFile(path, []byte(rendered.String()), 0o644))
		return
	}
	assert.Equal(t, string(page), rendered.String())
}

// backdateOrders makes the redriven orders due since their creation, so that `settle depth` prints a
// stable age.
func backdateOrders(t *testing.T) {
	t.Helper()
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.SQL().Exec("UPDATE jobs SET retry_after = created_at WHERE queue = 'orders'")
	require.NoError(t, err)
}

// runManualCommand runs one command from the manual and answers "y" to its prompt. As on a terminal,
// the output, the errors and the answer all go to screen.
func runManualCommand(t *testing.T, screen io.Writer, command string) {
	t.Helper()
	if file, ok := strings.CutPrefix(command, "cat "); ok {
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		_, _ = screen.Write(text)
		return
	}
	args := shellWords(t, command)
	require.Equal(t, "settle", args[0], command)
	if args[1] == "depth" {
		backdateOrders(t)
	}
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	s := &shell{in: io.TeeReader(strings.NewReader("y\n"), screen), out: screen, errs: screen, interactive: true}
	require.Zero(t, s.run(ctx, args), command)
}
