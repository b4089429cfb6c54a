package docs

import (
	"context"
	"database/sql"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/notemp"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type email struct{ To string }

var (
	welcome    = job.Define[email]("email.welcome")
	largeEmail = email{To: strings.Repeat("x", 10_000) + "@example.com"}
)

const (
	welcomeJobs     = " FROM shop_jobs WHERE headers LIKE '%email.welcome%'"
	countUnfinished = "SELECT count(*)" + welcomeJobs + " AND processed_at IS NULL"
)

func TestProduction_RunsOnSQLiteWithoutATemporaryDirectory(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const backlog = 210
	dir := t.TempDir()
	path := filepath.Join(dir, "app.db")
	program := buildServiceWith(t, strings.Replace(blockWith(t, "tutorial.md", "sqlite.Open("), `"jobs.db"`, strconv.Quote(path), 1))
	db := openSQLite(t, path)
	a := app.New(db, app.Config{TablePrefix: "shop_"})
	require.NoError(t, a.Migrate(t.Context()))
	_, err := welcome.EnqueueMany(t.Context(), a.EnqueueOnly("emails"), slices.Repeat([]email{largeEmail}, backlog))
	require.NoError(t, err)

	notemp.Restrict(t)
	old := runService(t, program)
	old.await("welcome email sent")
	runCommands(t, dir, blockWith(t, "sqlite.md", "VACUUM INTO"))
	for range backlog - 1 {
		old.await("welcome email sent")
	}
	sqltest.Eventually(t, db.Database(), 0, countUnfinished)
	old.awaitReady()
	old.openUI()
	assert.Contains(t, old.call("GET", old.private+"/settle/"), "shop_jobs/emails")
	assert.Contains(t, old.call("GET", old.private+"/settle/?view=search&text=example.com"), "email.welcome")

	// The next version starts beside the old one, and finds jobs that are old enough to purge.
	sqltest.Exec(t, db.Database(), "UPDATE shop_jobs SET processed_at = processed_at - ?", (8 * 24 * time.Hour).Microseconds())
	next := runService(t, program)
	next.awaitReady()
	old.stop()
	sqltest.Eventually(t, db.Database(), 0, "SELECT count(*)"+welcomeJobs)
	assert.Equal(t, "200 OK", next.call("POST", next.public+"/signup?email="+largeEmail.To))
	next.await("welcome email sent")
	next.stop()
	lostID := sqltest.One[int](t, db.Database(), "SELECT max(id)"+welcomeJobs)
	require.NoError(t, db.Close())

	runCommands(t, dir, blockWith(t, "sqlite.md", "cp backup.db"))
	db = openSQLite(t, path)
	require.Equal(t, "ok", sqltest.One[string](t, db.Database(), "PRAGMA integrity_check"))
	sqltest.Exec(t, db.Database(), "UPDATE shop_jobs SET locked_until = 1 WHERE locked_until IS NOT NULL AND processed_at IS NULL") // end the leases
	unfinished := sqltest.One[int](t, db.Database(), countUnfinished)
	restored := runService(t, program)
	for range unfinished {
		restored.await("welcome email sent")
	}
	restored.signUp()
	restored.stop()
	assert.Equal(t, backlog+1, sqltest.One[int](t, db.Database(), "SELECT count(*)"+welcomeJobs+" AND final_state = 'succeeded'"))
	assert.Greater(t, sqltest.One[int](t, db.Database(), "SELECT max(id)"+welcomeJobs), lostID)
}

// Each sign-up reads before it enqueues, while workers write.
func TestSQLite_ManualsDSNServesSignUpsAndWorkers(t *testing.T) {
	t.Parallel()
	notemp.Run(t, func() {
		const signUps = 100
		block := blockWith(t, "sqlite.md", "sql.Open(")
		parameters := regexp.MustCompile(`"file:app\.db(.*)"\+\s*"(.*)"`).FindStringSubmatch(block)
		pool, err := sql.Open("sqlite", "file:"+filepath.Join(t.TempDir(), "app.db")+parameters[1]+parameters[2])
		require.NoError(t, err)
		defer pool.Close()
		db, err := sqlite.Wrap(pool, sqlite.Options{})
		require.NoError(t, err)
		a := app.New(db, app.Config{TablePrefix: "shop_"})
		emails := a.Queue("emails", 8)
		welcome.Work(a.Router, func(context.Context, email, *settle.Delivery) error { return nil })
		require.NoError(t, a.Migrate(t.Context()))
		_, err = welcome.EnqueueMany(t.Context(), emails, slices.Repeat([]email{largeEmail}, signUps))
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		done := make(chan error, 1)
		go func() { done <- a.Run(ctx) }()

		for range signUps {
			tx, err := pool.BeginTx(ctx, nil)
			require.NoError(t, err)
			require.NoError(t, tx.QueryRowContext(ctx, countUnfinished).Scan(new(int)))
			_, err = welcome.Enqueue(ctx, emails.In(tx), largeEmail)
			require.NoError(t, err)
			require.NoError(t, tx.Commit())
		}
		sqltest.Eventually(t, db.Database(), 2*signUps, "SELECT count(processed_at)"+welcomeJobs)
		stop()
		assert.NoError(t, <-done)
	})
}

func openSQLite(t *testing.T, path string) *sqlite.DB {
	db, err := sqlite.Open(path, sqlite.Options{BusyTimeout: sqltest.Deadline})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// blockWith returns the first code block of a page that contains text.
func blockWith(t *testing.T, page, text string) string {
	for _, block := range fenced.FindAllStringSubmatch(read(t, page), -1) {
		if strings.Contains(block[2], text) {
			return block[2]
		}
	}
	t.Fatalf("%s has no code block with %q", page, text)
	return ""
}

// runCommands runs shell commands in dir. The driver stands in for sqlite3, which may not be installed.
func runCommands(t *testing.T, dir, commands string) {
	for line := range strings.Lines(commands) {
		statement, isSQL := strings.CutPrefix(strings.TrimSpace(line), "sqlite3 app.db ")
		if !isSQL {
			shell := exec.CommandContext(t.Context(), "sh", "-c", line)
			shell.Dir = dir
			out, err := shell.CombinedOutput()
			require.NoError(t, err, "%s", out)
			continue
		}
		pool, err := sql.Open("sqlite", filepath.Join(dir, "app.db"))
		require.NoError(t, err)
		statement = strings.ReplaceAll(strings.Trim(statement, `"`), "backup.db", filepath.Join(dir, "backup.db"))
		_, err = pool.ExecContext(t.Context(), statement)
		require.NoError(t, err)
		require.NoError(t, pool.Close())
	}
}
