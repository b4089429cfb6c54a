package postgres

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The first statement of the dead-lettering, which reads the columns, takes 1.2 s.
func TestDeadLetter_KeepsNewColumnsOnASlowDatabase(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		db.db.Poll = 10 * time.Millisecond
		var armed atomic.Bool
		db.Database().DB = hookedDB{db.Database().DB, func(_ string, run func() error) error {
			if armed.CompareAndSwap(true, false) {
				time.Sleep(1200 * time.Millisecond)
			}
			return run()
		}}
		q := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
		sqltest.Create(t, db.Database(), sqlq.Standard("buried", "main"))
		c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: "table:buried"})
		sqltest.Exec(t, db.Database(), "ALTER TABLE buried ADD tenant int")
		sqltest.Exec(t, db.Database(), "ALTER TABLE jobs ADD tenant int DEFAULT 7")
		sqltest.Publish(t, q, "a")
		d := sqltest.Receive(t, c, 1)[0]

		time.Sleep(20 * db.db.Poll) // the interval at which the columns are read again
		armed.Store(true)
		require.NoError(t, sqltest.Settle(c, d, sqltest.DeadLetter))
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM buried WHERE tenant = 7"))
	})
}
