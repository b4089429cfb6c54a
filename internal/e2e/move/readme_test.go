package move

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

type Email struct{ To string }

var Welcome = job.Define[Email]("email.welcome")

func sendWelcome(ctx context.Context, e Email, d *settle.Delivery) error {
	fmt.Println("welcome,", e.To)
	return nil
}

// program is an app with a database and the prepared queue "emails", which does not run yet.
type program struct {
	*app.Base
	column   string // in the manual's table
	emails   queue
	schedule func(e Email) // adds a schedule that runs every second
	inTx     func(ctx context.Context, m settle.Message) error
}

// onEveryBackend calls test with a program on an empty database, or with a queue that its broker lacks.
func onEveryBackend(t *testing.T, workers int, test func(*testing.T, *program)) {
	openMySQL := func(t *testing.T, kind string) *program {
		db, err := mysql.Open(sqltest.NewDatabase(t, kind), mysql.Options{})
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, db.Close()) })
		return onTable(t, db, workers)
	}
	backends := map[string]func(*testing.T) *program{
		"postgres": func(t *testing.T) *program {
			db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			return onTable(t, db, workers)
		},
		"mysql":   func(t *testing.T) *program { return openMySQL(t, sqltest.MySQL) },
		"mariadb": func(t *testing.T) *program { return openMySQL(t, sqltest.MariaDB) },
		"sqlite":  func(t *testing.T) *program { return onTable(t, openSQLite(t), workers) },
	}
	for name := range brokers {
		backends[name] = func(t *testing.T) *program { return onBroker(t, name, workers) }
	}
	for name, open := range backends {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, open(t))
		})
	}
}

func onTable[Q app.Queue](t *testing.T, db app.DB[Q], workers int) *program {
	a := newApp(t, db)
	return newProgram(a, db, "queue table", a.Queue("emails", workers))
}

func onBroker(t *testing.T, broker string, workers int) *program {
	name := newName(t, broker)
	db := openSQLite(t) // for schedules
	a := newApp(t, db)
	emails := brokers[broker](t)(name)
	a.Consume(emails, workers, a.Router.Handler())
	require.NoError(t, a.Prepare(t.Context(), emails))
	return newProgram(a, db, broker, emails)
}

func newApp[Q app.Queue](t *testing.T, db app.DB[Q]) *app.App[Q] {
	a := app.New(db, app.Config{Logger: logger(t)})
	a.Runtime.StartTimeout = patience()
	require.NoError(t, a.Migrate(t.Context()))
	return a
}

func (p *program) deadLetters(t *testing.T) deadletter.Queue {
	dead, err := deadletter.Of(p.Runtime.Subscriptions()[0])
	require.NoError(t, err)
	return dead
}

func TestReadmeJob_IsRetriedDeadLetteredAndRedrivenOnEveryBackend(t *testing.T) {
	t.Parallel()
	onEveryBackend(t, 8, func(t *testing.T, p *program) {
		var seen journal
		var fixed atomic.Bool
		Welcome.Work(p.Router, func(ctx context.Context, e Email, d *settle.Delivery) error {
			switch {
			case fixed.Load():
				defer seen.add(fmt.Sprintf("%s welcomed in attempt %d", e.To, d.Attempt))
				return sendWelcome(ctx, e, d)
			case d.Attempt == 1:
				return errors.New("mail server unavailable")
			}
			return settle.Permanent(errors.New("mail server gone"))
		})
		ctx := t.Context()
		emails := p.emails
		_, err := Welcome.Enqueue(ctx, emails, Email{To: "ann"})
		require.NoError(t, err)
		run(t, p.Base)

		dead := p.deadLetters(t)
		letter := awaitDead(t, dead, "ann")[0]
		assert.Equal(t, 2, letter.Attempts)
		assert.Contains(t, letter.Cause, "mail server gone")

		fixed.Store(true)
		redriveUntil(t, dead, deadletter.Filter{}, &seen, "ann welcomed in attempt 1")
	})
}

const page = "../../../docs/moving-to-a-broker.md"

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

// goBlocks returns the Go blocks of a page, without comments at the ends of lines.
func goBlocks(t *testing.T, path string) (blocks []string) {
	for _, block := range regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(read(t, path), -1) {
		blocks = append(blocks, regexp.MustCompile(` +// .*`).ReplaceAllString(block[1], ""))
	}
	return blocks
}

func TestPrograms_ShareTheReadmesJob(t *testing.T) {
	readme := goBlocks(t, "../../../docs/sql.md")[0]
	blocks := goBlocks(t, page)
	assert.Contains(t, strings.ReplaceAll(readme, "\n\t", "\n"), blocks[0])

	definition := regexp.MustCompile(`(?s)type Email .*?\n}\n`).FindString(readme)
	enqueue := regexp.MustCompile(`Welcome\.Enqueue\(.*?\)`).FindString(readme)
	for _, part := range []string{definition, enqueue} {
		require.NotEmpty(t, part)
		assert.Contains(t, blocks[1], part)
		assert.Contains(t, read(t, "readme_test.go"), part)
	}
}

func TestPrograms_CompileForEachBroker(t *testing.T) {
	t.Parallel()
	rabbit := goBlocks(t, page)[1]
	programs := map[string]string{"rabbit": rabbit}
	for _, row := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\| `(.*?)` \\| `(.*?)` \\|$").FindAllStringSubmatch(read(t, page), -1) {
		source := strings.Replace(rabbit, "settle/rabbit", "settle/"+row[1], 1)
		source = regexp.MustCompile(`rabbit\.New.*`).ReplaceAllString(source, row[2])
		programs[row[1]] = strings.Replace(source, `broker.Jobs("emails")`, row[3], 1)
	}
	require.Len(t, programs, 3)
	for name, source := range programs {
		path := filepath.Join(t.TempDir(), "main.go")
		require.NoError(t, os.WriteFile(path, []byte(source), 0o600))
		out, err := exec.CommandContext(t.Context(), "go", "list", "-export", path).CombinedOutput() // compiles without linking
		assert.NoError(t, err, "%s: %s", name, out)
	}
}
