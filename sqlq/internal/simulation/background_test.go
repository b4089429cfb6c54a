package simulation

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// A stall holds the table's poll when the consumer closes.
func TestClose_WaitsForThePoll(t *testing.T) {
	services.Extended(t)
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		db := wrap(t, d.newConfig(d.Start(t), fakeclock.Fault{Kind: fakeclock.Stall, From: 2200 * time.Millisecond, Until: 5 * time.Second}))
		c, err := db.Queue(sqlq.Jobs("jobs", queueName)).Open(t.Context(), sqltest.Registration(settle.Registration{}))
		require.NoError(t, err)
		var receiver sync.WaitGroup
		receiver.Go(func() {
			_, err := c.Receive(t.Context(), make([]*settle.Delivery, 1))
			assert.Error(t, err)
		})
		time.Sleep(3 * time.Second)
		require.NoError(t, c.Stop(t.Context()))
		receiver.Wait()
		require.NotZero(t, db.Pool().Stat().AcquiredConns(), "the poll is running")

		require.NoError(t, c.Close(t.Context()))
		assert.Zero(t, db.Pool().Stat().AcquiredConns())
	})
}

func TestProgress_LogsARejectedWrite(t *testing.T) {
	services.Extended(t)
	d := newDatabase(t, lease)
	fakeclock.Test(t, func(t *testing.T) {
		db := wrap(t, d.newConfig(d.Start(t), fakeclock.Fault{}))
		h := newHistory(t)
		sqltest.Exec(t, db.Database(), `
			CREATE FUNCTION reject() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'no progress here'; END $$;
			CREATE TRIGGER reject BEFORE UPDATE ON jobs FOR EACH ROW
				WHEN (OLD.locked_until = NEW.locked_until) EXECUTE FUNCTION reject()`)
		drain(t, app.New(db, app.Config{}).EnqueueOnly(queueName), 1, newReplica(db, h, 0, func(ctx context.Context, _ int) error {
			assert.NoError(t, job.SetProgress(ctx, 1, 2, "half"))
			return sleep(ctx, 5*time.Second)
		}))
		assertRanOnce(t, h, 1)
		assert.Regexp(t, `background check failed.*storing the progress of a job.*no progress here`, h.String())
	})
}
