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

// night is a database as somebody finds it who is called at night.
func night(t *testing.T) {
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
	consumed(t, ctl, orders, db.Queue(sqlq.Standard("jobs", "emails")))
	bury(t, orders, "orders.dead",
		"!charge order 10031: bank.example: timeout", "!charge order 10032: bank.example: timeout", "order 10033: the customer is unknown",
		"!charge order 10034: bank.example: timeout", "!charge order 10035: bank.example: timeout")
	for _, body := range []string{`{"to":"a@example.com","order":10028}`, `{"to":"b@example.com","order":10029}`, `{"to":"c@example.com","order":10030}`} {
		require.NoError(t, orders.Publish(t.Context(), settle.Message{To: "emails", Type: "email.send", Body: []byte(body)}))
	}
	// Times that a page can show.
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

// What the page shows is what the commands print. SETTLE_GOLDEN=write writes it anew.
func TestThePageShowsWhatIsPrinted(t *testing.T) {
	path, err := filepath.Abs("../../docs/command-line.md")
	require.NoError(t, err)
	page, err := os.ReadFile(path)
	require.NoError(t, err)
	night(t)

	var now strings.Builder
	calls := 0
	inside := false
	for text := range strings.Lines(string(page)) {
		command, isCall := strings.CutPrefix(text, "$ ")
		switch {
		case strings.HasPrefix(text, "```"):
			inside = strings.HasPrefix(text, "```console")
		case inside && isCall:
			now.WriteString(text)
			typed(t, &now, strings.TrimSpace(command))
			calls++
			continue
		case inside:
			continue // output, which is written anew
		}
		now.WriteString(text)
	}
	assert.Greater(t, calls, 8)
	if os.Getenv("SETTLE_GOLDEN") == "write" {
		require.NoError(t, os.WriteFile(path, []byte(now.String()), 0o644))
		return
	}
	assert.Equal(t, string(page), now.String())
}

// later has what was sent back wait for so long that a page can show it.
func later(t *testing.T) {
	t.Helper()
	db, err := sqlite.Open("app.db", sqlite.Options{})
	require.NoError(t, err)
	defer db.Close()
	_, err = db.SQL().Exec("UPDATE jobs SET retry_after = created_at WHERE queue = 'orders'")
	require.NoError(t, err)
}

// typed runs a line of the page as a terminal does: all that is printed, and typed in answer, is in one place.
func typed(t *testing.T, screen io.Writer, command string) {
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
		later(t)
	}
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	s := &shell{in: io.TeeReader(strings.NewReader("y\n"), screen), out: screen, errs: screen, interactive: true}
	require.Zero(t, s.run(ctx, args), command)
}
