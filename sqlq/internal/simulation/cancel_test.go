package simulation

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// Process 0 loses its lock without noticing, and process 1 claims the job. Process 0 then accepts the
// cancellation first. The request must still reach process 1.
func TestCancel_ReachesNewOwnerOfLostRowLock(t *testing.T) {
	services.Extended(t)
	s := scenario{
		form:     rowLock,
		handleTx: true,
		jobs:     []jobPlan{{length: 20 * time.Second}},
		fault:    fault{fakeclock.Fault{Kind: fakeclock.Reset, From: time.Second, Until: 3 * time.Second}, [2]bool{true, false}},
		starts:   [2]time.Duration{0, time.Millisecond},
		cancel:   6500 * time.Millisecond,
	}
	d := newDatabase(t, s.form)
	fakeclock.Test(t, func(t *testing.T) {
		w := simulate(t, s, d)
		assert.Positive(t, w.cancelled, "Cancel succeeds")
		assert.Len(t, w.history.runsOf(0), 2)
	})
}

// A trigger interferes with the requests of a running job.
func TestCancel_WithTriggerOnRequests(t *testing.T) {
	services.Extended(t)
	for name, c := range map[string]struct {
		event, action string
		want          string // in the error, or empty for success
	}{
		"acceptance is rejected": {"UPDATE", "RAISE EXCEPTION 'no'", ""},
		"acceptance is skipped":  {"UPDATE", "RETURN NULL", ""},
		// This is what Cancel sees if the consumer crashes after it has accepted the request.
		"confirmation fails": {"DELETE", "IF OLD.unique_key NOT LIKE '% %' AND nextval('calls') = 1 THEN RAISE EXCEPTION 'no'; END IF; RETURN OLD", "did not confirm"},
	} {
		t.Run(name, func(t *testing.T) {
			d := newDatabase(t, rowLock)
			fakeclock.Test(t, func(t *testing.T) {
				db := wrap(t, d.newConfig(d.Start(t), fakeclock.Fault{})).Database()
				sqltest.Exec(t, db, `CREATE SEQUENCE calls;
					CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN `+c.action+`; END $$;
					CREATE TRIGGER odd BEFORE `+c.event+` ON jobs FOR EACH ROW WHEN (OLD.queue = 'work/cancel') EXECUTE FUNCTION odd()`)
				table := sqltest.In(sqlq.Standard("jobs", queueName), sqlq.RowLock{})
				err := cancelRunningMessage(t, engine.NewQueue(db, table))
				if c.want == "" {
					assert.NoError(t, err)
				} else {
					assert.ErrorIs(t, err, sqlq.ErrNotFound)
					assert.ErrorContains(t, err, c.want)
				}
				assert.Zero(t, sqltest.One[int](t, db, "SELECT count(*) FROM jobs"), "neither the message nor a request remains")
			})
		})
	}
}

// cancelRunningMessage starts a message that runs until it is cancelled, and returns the result of Cancel.
func cancelRunningMessage(t *testing.T, q *engine.Queue) error {
	sqltest.Publish(t, q, "a")
	started := make(chan string, 1)
	stop := sqltest.Serve(t, func(rt *settle.Runtime) {
		rt.Handle(q, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			started <- d.ID
			<-ctx.Done()
			return settle.Retry(ctx.Err())
		}, settle.Options{Workers: 1})
	})
	err := q.Cancel(t.Context(), <-started)
	require.NoError(t, stop())
	return err
}
