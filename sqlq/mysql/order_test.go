package mysql

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// Rows are claimed by highest priority, then earliest due time, then insertion order.
func TestOrder(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct {
		name     string
		priority string
		insert   string
		want     []string
	}{
		{
			"priorities", "priority",
			"INSERT INTO jobs (queue, payload, priority) VALUES ('main', 'a', 1), ('main', 'b', 5), ('main', 'c', 3), ('main', 'd', 9), ('main', 'e', 5), ('main', 'f', 0)",
			[]string{"d", "b", "e", "c", "a", "f"},
		},
		{
			"due times", "",
			"INSERT INTO jobs (queue, payload, retry_after) VALUES ('main', 'a', '2020-01-05'), ('main', 'b', '2020-01-02'), ('main', 'c', '2020-01-04'), ('main', 'd', '2020-01-01'), ('main', 'e', '2020-01-02')",
			[]string{"d", "b", "e", "c", "a"},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			eachFormWithDB(t, func(t *testing.T, _ testDB, db *DB, q *Queue) {
				table := q.Table()
				table.Priority = c.priority
				sqltest.Exec(t, &db.db, "DROP TABLE jobs")
				q = newQueue(t, db, table)
				sqltest.Exec(t, &db.db, c.insert)
				consumer := sqltest.Open(t, q, settle.Registration{})
				assert.Equal(t, c.want, sqltest.Drain(t, consumer, len(c.want)))
				sqltest.Exec(t, &db.db, c.insert)
				all := sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{Batch: 8}), 8)
				require.Equal(t, c.want, sqltest.Bodies(all), "a single claim must keep the order too")
			})
		})
	}
}

// A claim that takes several rows of one key takes consecutive rows.
func TestRunsKeepTheirOrder(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) { sqltest.Runs(t, openFresh(t, s, Options{}).Database()) })
}
