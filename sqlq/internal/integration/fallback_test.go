package integration_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
)

const fallbackWarning = `level=WARN msg="group failed but its parts succeeded" operation=`

func newTextLog() (*slog.Logger, *strings.Builder) {
	text := new(strings.Builder)
	return slog.New(slog.NewTextHandler(text, nil)), text
}

// invalidStatement returns the database's answer to a statement with a bug.
func invalidStatement(t *testing.T, db *engine.Database) error {
	_, err := db.DB.Exec(t.Context(), "SELECT no_such_column")
	require.Error(t, err)
	return err
}

// failsOnce is a pool whose next transaction fails with the error in next.
type failsOnce struct {
	engine.DB
	next *atomic.Pointer[error]
}

func (d failsOnce) Batch(ctx context.Context, steps []engine.Step) error {
	if err := d.next.Swap(nil); err != nil {
		return *err
	}
	return d.DB.Batch(ctx, steps)
}

func TestFallback_WarnsTheRuntimeOrElseTheDatabase(t *testing.T) {
	sqltest.AllowFallbacks(t)
	db := open(t, sqltest.Postgres)
	own, ownLog := newTextLog()
	runtime, runtimeLog := newTextLog()
	bug := invalidStatement(t, db)
	var next atomic.Pointer[error]
	db.Logger = own
	db.Durable = failsOnce{db.Durable, &next}
	for table, ctx := range map[string]context.Context{"outside": t.Context(), "inside": logs.With(t.Context(), runtime)} {
		q := sqltest.Create(t, db, sqlq.Standard(table, "main"))
		next.Store(&bug)
		require.NoError(t, q.Publish(ctx, make([]settle.Message, 3)...))
	}
	assert.Regexp(t, fallbackWarning+"insert table=outside parts=3 .*no_such_column", ownLog.String())
	assert.Regexp(t, fallbackWarning+"insert table=inside parts=3 .*no_such_column", runtimeLog.String())
}

func TestFallback_BlamesTheRowThatCannotStoreItsCause(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		q := sqltest.Create(t, db, sqlq.Standard("jobs", "main"))
		require.NoError(t, q.Publish(t.Context(), make([]settle.Message, 8)...))
		sqltest.RejectRows(t, db, sqltest.OnCause, sqltest.TriggerErrors(db)[0])
		logger, log := newTextLog()
		c := sqltest.Open(t, q, settle.Registration{Batch: 8, MaxAttempts: 3, DeadLetter: "dead", Logger: logger})
		settleAll(t, c, settle.Verdict{Action: settle.ActionDeadLetter, Cause: errors.New("declined")}, receiveAll(t, c, 8)...)
		assert.Contains(t, log.String(), `stored in a reduced form" id=7 omitted="the cause"`)
		assert.NotContains(t, log.String(), fallbackWarning)
	})
}

// failureLog is a test that records its failures instead of failing.
type failureLog struct {
	testing.TB
	text string
}

func (l *failureLog) Errorf(format string, args ...any) { l.text += fmt.Sprintf(format, args...) }

func TestFailOnFallback_FailsForABugButNotForALockWait(t *testing.T) {
	eachDatabase(t, func(t *testing.T, db *engine.Database) {
		db.Logger = sqltest.Quiet
		failuresAfter := func(name string, cause error) string {
			var log failureLog
			t.Run(name, func(t *testing.T) {
				log.TB = t
				sqltest.FailOnFallback(&log, db)
				errs := database.Operation{DB: db, Name: "test"}.Apart(2, func(from, to int) error {
					if to-from > 1 {
						return cause
					}
					return nil
				})
				assert.NoError(t, errors.Join(errs...))
			})
			return log.text
		}
		assert.Empty(t, failuresAfter("lock wait", database.ErrWaited))
		assert.Contains(t, failuresAfter("bug", invalidStatement(t, db)), "no_such_column")
	})
}
