package mysql

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestSetRules_FollowTheTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		db := &newTestDB(t, s).open(t, Options{}).db
		table := sqlq.Standard("jobs", "main")
		sqltest.Create(t, db, table)
		for _, c := range []struct {
			change, undo string
			ids, shares  bool
		}{
			{"DO 0", "DO 0", true, true},
			{"CREATE TRIGGER x BEFORE INSERT ON jobs FOR EACH ROW SET @n = 1", "DROP TRIGGER x", false, false},
			{"CREATE TRIGGER x AFTER INSERT ON jobs FOR EACH ROW SET @n = 1", "DROP TRIGGER x", true, false},
			{"CREATE UNIQUE INDEX x ON jobs (msg_key)", "DROP INDEX x ON jobs", true, false},
			{"ALTER TABLE jobs ADD parent bigint, ADD FOREIGN KEY (parent) REFERENCES jobs (id)", "DO 0", true, false},
		} {
			sqltest.Exec(t, db, c.change)
			l, err := db.Layout(t.Context(), db.DB, table, "test")
			require.NoError(t, err)
			rules, err := dialect{}.SetRules(t.Context(), db.DB, l)
			require.NoError(t, err)
			assert.Equal(t, []bool{true, c.ids, c.shares}, []bool{rules.Rows > 1, rules.IDs, rules.Shares}, c.change)
			sqltest.Exec(t, db, c.undo)
		}
	})
}

// With these settings, the ids of one statement do not follow from the first.
func TestEnqueue_ReturnsTheRightIDsIfTheOffsetExceedsTheIncrement(t *testing.T) {
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		dsn := with(with(newTestDB(t, s).dsn, "auto_increment_increment", "3"), "auto_increment_offset", "8")
		for _, db := range []*DB{openDSN(t, dsn, Options{Logger: sqltest.Quiet}), wrapWith(t, dsn, Options{Logger: sqltest.Quiet})} {
			q := newQueue(t, db, leasedJobs())
			for range 2 {
				msgs := []settle.Message{{Key: "a"}, {Key: "b"}, {Key: "c"}, {Key: "d"}}
				receipts, err := q.Enqueue(t.Context(), msgs...)
				require.NoError(t, err)
				for i, r := range receipts {
					assert.Equal(t, msgs[i].Key, sqltest.One[string](t, &db.db, "SELECT MAX(IF(id = ?, msg_key, '')) FROM jobs", r.ID))
				}
			}
		}
	})
}
