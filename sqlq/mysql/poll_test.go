package mysql

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// pollRecorder passes on the first poll.
type pollRecorder struct {
	engine.DB
	first chan engine.Step
}

func (r pollRecorder) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	if hook.IsSQLPoll(ctx) {
		select {
		case r.first <- engine.Step{SQL: text, Args: args}:
		default:
		}
	}
	return r.DB.Query(ctx, text, args...)
}

// During a backup, each further search would read the entries of all finished jobs again.
func TestPoll_SearchesAShortQueueOnce(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		dsn := sqltest.NewDatabaseOn(t, sqltest.MySQL, s)
		db := openDSN(t, dsn, Options{Poll: time.Hour})
		q := newQueue(t, db, sqlq.Jobs("jobs", "main"))
		insertRows(t, db, 500, "queue, payload, retry_after", "'main', '', UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
		insertRows(t, db, 1, "queue, payload, locked_until", "'main', '', UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
		polls := pollRecorder{db.db.DB, make(chan engine.Step, 1)}
		db.db.DB = polls
		c := sqltest.Open(t, q, settle.Registration{})
		ctx, stop := context.WithTimeout(t.Context(), sqltest.Deadline)
		defer stop()
		ended := make(chan error)
		go func() {
			_, err := c.Receive(ctx, make([]*settle.Delivery, 1))
			ended <- err
		}()
		var poll engine.Step
		select {
		case poll = <-polls.first:
		case err := <-ended:
			require.FailNow(t, "the consumer has not polled", "%v", err)
		}
		stop()
		<-ended

		counted := openDSN(t, dsn, Options{MaxConns: 3})
		const seeks = "Variable_name = 'Handler_read_key'"
		before := status(t, counted, seeks)
		assert.Less(t, rowsRead(t, counted, poll.SQL, poll.Args), 250, "delayed rows were read")
		assert.LessOrEqual(t, status(t, counted, seeks)-before, 3, "one seek each above, at and below priority 0")
	})
}

// The table's poll never runs here, so the consumer's own poll must find the time.
func TestPoll_FindsTheNextClaimableRow(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const soon, late = "UTC_TIMESTAMP(6) + INTERVAL 500000 MICROSECOND", "UTC_TIMESTAMP(6) + INTERVAL 1 HOUR"
	eachServer(t, func(t *testing.T, s services.Service) {
		for _, column := range []string{"retry_after", "locked_until"} {
			for name, others := range map[string]int{"few": 3, "many": 200} {
				t.Run(column+" behind "+name, func(t *testing.T) {
					t.Parallel()
					db := openFresh(t, s, Options{Poll: time.Hour})
					c := sqltest.Open(t, newQueue(t, db, sqlq.Jobs("jobs", "main")), settle.Registration{})
					insertRows(t, db, others, "queue, payload, priority, "+column, "'main', 'late', 5, "+late)
					insertRows(t, db, 1, "queue, payload, "+column, "'main', 'soon', "+soon)
					assert.Equal(t, []string{"soon"}, sqltest.Drain(t, c, 1))
				})
			}
		}
	})
}
