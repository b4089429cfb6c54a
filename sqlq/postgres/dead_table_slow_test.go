package postgres

import (
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// The first statement of the dead-lettering, which reads the columns, takes 1.2 s.
func TestDeadLetter_KeepsNewColumnsOnASlowDatabase(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{Poll: time.Microsecond}) // reread the columns for each dead letter
	var armed atomic.Bool
	var slow sync.Once
	db.Database().DB = hookedDB{db.Database().DB, func(_ string, run func() error) error {
		if armed.Load() {
			slow.Do(func() {
				_, err := db.Pool().Exec(t.Context(), "SELECT pg_sleep(1.2)")
				assert.NoError(t, err)
			})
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

	armed.Store(true)
	require.NoError(t, sqltest.Settle(c, d, sqltest.DeadLetter))
	assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM buried WHERE tenant = 7"))
}
