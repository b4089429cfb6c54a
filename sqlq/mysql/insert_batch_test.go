package mysql

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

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
