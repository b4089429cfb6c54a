package failover

import (
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// failingOnce wraps a queue. Its first Get fails, and the next finds a job that has succeeded.
type failingOnce struct {
	*engine.Queue
	fail func(context.Context) error
}

func (q *failingOnce) Get(ctx context.Context, _ string) (sqlq.Info, error) {
	if fail := q.fail; fail != nil {
		q.fail = nil
		return sqlq.Info{}, fail(ctx)
	}
	return sqlq.Info{State: sqlq.StateCompleted, Final: sqlq.FinalSucceeded, Result: []byte("1")}, nil
}

// waitAfter returns the error of a job.Wait whose first read calls fail. It is nil if Wait retried.
func waitAfter(t *testing.T, c client, fail func(context.Context) error) error {
	_, err := job.Wait[int](t.Context(), &failingOnce{engine.NewQueue(c.Database(), sqlq.Jobs("jobs", "main")), fail}, "1")
	return err
}

// waitAfterRead is waitAfter with a first read from the database, which must fail.
func waitAfterRead(t *testing.T, c client) error {
	return waitAfter(t, c, func(context.Context) error {
		_, err := engine.NewQueue(c.Database(), sqlq.Jobs("jobs", "main")).Get(t.Context(), "1")
		require.Error(t, err)
		return err
	})
}

func openSQLite(t *testing.T, path string) client {
	db, err := sqlite.Open(path, sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func TestWait_RetriesOnlyTheOutagesOfAWrapper(t *testing.T) {
	reset := &net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET}
	check := func(t *testing.T, c client) {
		for _, own := range []error{
			errors.New("the tenant may not read this job"),
			&fs.PathError{Op: "open", Path: "client.key", Err: syscall.ENOENT},
			&net.OpError{Op: "remote error", Err: errors.New("tls: bad certificate")},
		} {
			assert.ErrorIs(t, waitAfter(t, c, func(context.Context) error { return own }), own)
		}
		for _, cause := range []error{
			reset, errors.New(reset.Error()), io.EOF, sqldriver.ErrBadConn, os.ErrDeadlineExceeded, context.DeadlineExceeded,
			&net.DNSError{IsNotFound: true}, driver.Unsure(errors.New("no reply")),
		} {
			assert.NoError(t, waitAfter(t, c, func(context.Context) error { return fmt.Errorf("wrapper: %w", cause) }))
		}
	}
	check(t, openSQLite(t, sqltest.NewDatabase(t, sqltest.SQLite)))
	eachSiteIn(t, sqltest.ExtendedOnMariaDB, func(t *testing.T, s *site) { check(t, s.connect(t)) })
}

func TestWait_RetriesATimeoutThatAWrapperHides(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	assert.NoError(t, waitAfter(t, openSQLite(t, sqltest.NewDatabase(t, sqltest.SQLite)), func(ctx context.Context) error {
		<-ctx.Done()
		return errors.New("lookup failed")
	}))
}

func TestWait_ReturnsWrongConnectionSettings(t *testing.T) {
	eachSiteIn(t, sqltest.ExtendedOnMariaDB, func(t *testing.T, s *site) {
		open := func(dsn string) (client, error) { return mysql.Open(dsn, mysql.Options{}) }
		settings := []string{"tls=true", "no_such_variable=1"}
		if s.server.isPostgres() {
			open = func(dsn string) (client, error) { return postgres.Open(dsn, postgres.Options{}) }
			settings = []string{"sslmode=verify-full", "statement_timeout=soon"}
		}
		address, _, _ := strings.Cut(s.line.URL(), "?")
		for _, setting := range settings {
			c, err := open(address + "?" + setting)
			require.NoError(t, err)
			assert.Error(t, waitAfterRead(t, c), setting)
			s.line.Refuse()
			assert.NoError(t, waitAfterRead(t, c), "the server is unreachable")
			s.line.Restore()
			assert.NoError(t, c.Close())
		}
	})
}

func TestWait_ReturnsThatAFileIsNoDatabase(t *testing.T) {
	path := filepath.Join(t.TempDir(), "notes.txt")
	require.NoError(t, os.WriteFile(path, []byte(strings.Repeat("text\n", 200)), 0o600))
	assert.ErrorContains(t, waitAfterRead(t, openSQLite(t, path)), "not a SQLite database")
}
