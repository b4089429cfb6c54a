package failover

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/engine"
)

// A trigger stands in for the servers that answer with these codes during a failover.
func TestPublishError_PermanentOnlyIfAboutTheRow(t *testing.T) {
	for _, kind := range servers {
		t.Run(string(kind.shared), func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, string(kind.shared))
			t.Parallel()
			raise := func(code string) string {
				return fmt.Sprintf("SIGNAL SQLSTATE '%s' SET MYSQL_ERRNO = %s", code[:5], code[6:])
			}
			codes := map[string]bool{
				"HY000 1105": false, "45000 1105": false, "HY000 3796": false, "HY000 3797": false, "HY000 3798": false, "HY000 7777": false,
				"45000 1644": true, "45000 30001": true, "23000 1452": true, "HY000 3819": true,
			}
			if kind.isPostgres() {
				raise = func(code string) string { return "RAISE EXCEPTION 'no' USING ERRCODE = '" + code + "'" }
				codes = map[string]bool{"XX000": false, "XX001": false, "58030": false, "53100": false, "P0001": true, "23514": true, "AB123": true}
			}
			s := newSite(t, kind, kind.shared, false)
			c := s.connect(t)
			db := c.Database()
			box := newOutbox(c)
			q := sqltest.Create(t, db, jobs("main"))
			require.NoError(t, box.CreateTable(t.Context()))
			m := settle.Message{To: "main", Key: "odd"}
			for code, permanent := range codes {
				for _, table := range []string{"jobs", "outbox"} {
					if kind.isPostgres() {
						sqltest.RejectInserts(t, db, table, "msg_key", sqltest.TriggerError{SQL: raise(code)})
					} else { // with a binary log, only an administrator may create a trigger
						s.exec(t, fmt.Sprintf("CREATE TRIGGER NAME.odd_%s AFTER INSERT ON NAME.%[1]s FOR EACH ROW %s", table, raise(code)))
					}
				}
				for path, err := range map[string]error{
					"Publish":          q.Publish(t.Context(), m),
					"PublishTx":        inSQLTx(t.Context(), c, func(tx engine.Execer) error { return q.PublishIn(t.Context(), tx, m) }),
					"outbox Record":    inSQLTx(t.Context(), c, func(tx engine.Execer) error { return box.Record(t.Context(), tx, m) }),
					"outbox Publisher": box.Publisher().Publish(t.Context(), m),
				} {
					require.Error(t, err, "%s, %s", path, code)
					assert.Equal(t, permanent, settle.IsPermanent(err), "%s, %s: %v", path, code, err)
				}
				if kind.isPostgres() {
					s.exec(t, "DROP FUNCTION NAME.odd_jobs, NAME.odd_outbox CASCADE")
				} else {
					s.exec(t, "DROP TRIGGER NAME.odd_jobs; DROP TRIGGER NAME.odd_outbox")
				}
			}
		})
	}
}
