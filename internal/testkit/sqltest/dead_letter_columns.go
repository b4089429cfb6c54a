package sqltest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// DeadLetterCopiesNewColumns adds columns to a queue table and its dead-letter table while a
// consumer is open. Dead-lettering must copy the values of the new columns.
func DeadLetterCopiesNewColumns(t *testing.T, fresh func(testing.TB) *engine.Database, forms ...sqlq.Form) {
	for _, f := range forms {
		t.Run(FormName(f), func(t *testing.T) {
			db := fresh(t)
			db.Poll = time.Microsecond // reread the columns for each dead letter
			q := Create(t, db, In(sqlq.Standard("jobs", "main"), f))
			Create(t, db, sqlq.Standard("buried", "main"))
			c := Open(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: "table:buried"})
			for _, column := range []string{"tenant", "region"} {
				Exec(t, db, "ALTER TABLE buried ADD "+column+" int")
				Exec(t, db, "ALTER TABLE jobs ADD "+column+" int")
				Publish(t, q, "a", "b")
				Exec(t, db, "UPDATE jobs SET "+column+" = 7")
				for range 2 {
					require.NoError(t, Settle(c, Receive(t, c, 1)[0], DeadLetter))
				}
				assert.Equal(t, 2, One[int](t, db, "SELECT count(*) FROM buried WHERE "+column+" = 7"))
			}
		})
	}
}
