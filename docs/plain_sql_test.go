package docs

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// The manual's INSERT reaches a typed handler. It and Enqueue deduplicate in either order.
func TestPlainSQL_EnqueuesATypedUniqueJob(t *testing.T) {
	t.Parallel()
	type email struct{ To string }
	welcome := job.Define[email]("email.welcome")
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB, sqltest.SQLite} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMariaDB.Declare(t, kind)
			t.Parallel()
			db := openDatabase(t, kind)
			emails := sqltest.Create(t, db, sqlq.Jobs("jobs", "emails"))
			enqueue := func() error {
				_, err := welcome.Enqueue(t.Context(), emails, email{To: "ann"}, job.Unique("user-7"), job.ReportDuplicate())
				return err
			}
			runPlainSQL(t, db, kind)
			require.ErrorIs(t, enqueue(), settle.ErrDuplicate)
			inserted, err := emails.Job(t.Context(), "1", "")
			require.NoError(t, err)
			assert.Equal(t, "acme", inserted.Message.Key)
			assert.Equal(t, 5, inserted.Message.Priority)
			assert.WithinDuration(t, inserted.Published.Add(time.Minute), inserted.Due, time.Millisecond)
			_, err = emails.ChangeJobs(t.Context(), []string{"1"}, sqlq.JobChange{Action: sqlq.JobRunNow})
			require.NoError(t, err)

			ctx, stop := context.WithTimeout(t.Context(), sqltest.Deadline)
			defer stop()
			var got []email
			router := job.NewRouter()
			welcome.Work(router, func(_ context.Context, e email, d *settle.Delivery) error {
				assert.NotZero(t, d.Published)
				got = append(got, e)
				stop()
				return nil
			})
			rt := &settle.Runtime{}
			rt.Handle(emails, router.Handler(), settle.JobOptions(1, "emails.dead"))
			require.NoError(t, rt.Run(ctx))
			require.Equal(t, []email{{To: "zoë"}}, got)

			require.NoError(t, enqueue())
			runPlainSQL(t, db, kind)
			assert.Equal(t, 1, sqltest.One[int](t, db, "SELECT count(*) FROM jobs WHERE processed_at IS NULL"))
		})
	}
}

func TestPlainSQL_NotifiesTheQueuesChannel(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
	require.NoError(t, err)
	defer db.Close()
	emails := db.Queue(sqlq.Jobs("jobs", "emails"))
	require.NoError(t, emails.CreateTable(ctx))
	listener, err := db.Pool().Acquire(ctx)
	require.NoError(t, err)
	defer listener.Release()
	_, err = listener.Exec(ctx, "LISTEN "+pgx.Identifier{emails.Channel()}.Sanitize())
	require.NoError(t, err)

	runPlainSQL(t, db.Database(), sqltest.Postgres)
	for { // the tables of other tests can share the channel
		notification, err := listener.Conn().WaitForNotification(ctx)
		require.NoError(t, err)
		if notification.Payload == "emails" {
			return
		}
	}
}

// runPlainSQL runs the SQL block of sql-publishing.md whose first line names the kind of database.
func runPlainSQL(t *testing.T, db *engine.Database, kind string) {
	for _, block := range fenced.FindAllStringSubmatch(read(t, "sql-publishing.md"), -1) {
		comment, script, _ := strings.Cut(block[2], "\n")
		if block[1] == "sql" && strings.Contains(strings.ToLower(comment), kind) {
			for statement := range strings.SplitSeq(strings.TrimSpace(script), ";\n") {
				sqltest.Exec(t, db, statement)
			}
			return
		}
	}
	t.Fatalf("sql-publishing.md has no statement for %s", kind)
}

// openDatabase opens a new, empty database until the test ends.
func openDatabase(t *testing.T, kind string) *engine.Database {
	var db interface {
		Database() *engine.Database
		Close() error
	}
	var err error
	dsn := sqltest.NewDatabase(t, kind)
	switch kind {
	case sqltest.Postgres:
		db, err = postgres.Open(dsn, postgres.Options{})
	case sqltest.SQLite:
		db, err = sqlite.Open(dsn, sqlite.Options{})
	default:
		db, err = mysql.Open(dsn, mysql.Options{})
	}
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db.Database()
}
