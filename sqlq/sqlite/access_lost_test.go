package sqlite

import (
	"context"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// In-flight messages survive while the table is renamed and claims fail.
func TestInFlightMessages_SurviveClaimFailures(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "q.db")
	db := openPath(t, path, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	change := func(text string) func() { return func() { sqltest.Exec(t, &db.db, text) } }
	sqltest.KeepsInFlightWork(t, &db.db, q, openPath(t, path, Options{}).Queue(q.Table()).Queue,
		change("ALTER TABLE jobs RENAME TO jobs_old"), change("ALTER TABLE jobs_old RENAME TO jobs"))
}

// A session whose claims fail ends only after its in-flight rows are settled. It can be stopped at
// any time.
func TestSession_EndsAfterSettlingWhenClaimsFail(t *testing.T) {
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	for name, stops := range map[string]bool{"works on": false, "is ended": true} {
		t.Run(name, func(t *testing.T) {
			db := openFile(t, Options{Poll: 10 * time.Millisecond})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			sqltest.Publish(t, q, "a")
			refused := make(chan error, 100)
			c := sqltest.Open(t, q, settle.Registration{Notify: func(n settle.Notice) {
				if n.Kind == settle.NoticeFailed {
					refused <- n.Err
				}
			}})
			d := sqltest.Receive(t, c, 1)[0]
			sqltest.Exec(t, &db.db, "DROP INDEX jobs_claim")
			sqltest.Exec(t, &db.db, "ALTER TABLE jobs DROP COLUMN retry_after") // acks do not need this column
			received := make(chan error, 1)
			ctx, cancel := context.WithTimeout(t.Context(), deadline)
			defer cancel()
			go func() {
				_, err := c.Receive(ctx, make([]*settle.Delivery, 1))
				received <- err
			}()
			var config *settle.ConfigError
			select {
			case err := <-refused:
				require.ErrorAs(t, err, &config, "the notice must carry a ConfigError")
			case err := <-received:
				require.Fail(t, "Receive returned early", "%v", err)
			}
			if stops {
				require.NoError(t, c.Stop(t.Context()))
				require.NotErrorIs(t, <-received, settle.ErrSessionLost)
			}
			require.NoError(t, sqltest.Settle(c, d, ack))
			if !stops {
				require.ErrorIs(t, <-received, settle.ErrSessionLost)
			}
			assert.Zero(t, sqltest.One[int](t, &db.db, sqltest.Queued))
		})
	}
}
