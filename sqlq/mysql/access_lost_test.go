package mysql

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// shortLease is a short lease, so that rows are soon redelivered if a claim's reply is lost.
var shortLease = sqlq.Lease{For: 2 * time.Second}

// The user loses its password, login or privileges while a consumer runs. The consumer resumes when
// they are restored.
func TestConsumer_ResumesWhenAccessIsRestored(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.AllowFallbacks(t) // the fault may end between a group and its parts
	for name, c := range map[string]struct{ take, give string }{
		"its password": {"ALTER USER %s IDENTIFIED BY 'another'", "ALTER USER %s IDENTIFIED BY 'settle'"},
		"a valid one":  {"ALTER USER %s PASSWORD EXPIRE", "ALTER USER %s IDENTIFIED BY 'settle'"},
		"its login":    {"ALTER USER %s ACCOUNT LOCK", "ALTER USER %s ACCOUNT UNLOCK"},
		"its rights":   {"REVOKE ALL ON %[1]s.* FROM %[1]s", "GRANT ALL ON %[1]s.* TO %[1]s"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eitherServer(t, name, func(t *testing.T, s services.Service) {
				h := newTestDB(t, s)
				db := h.open(t, Options{})
				q := newQueue(t, db, sqlq.Standard("jobs", "main"))
				user := h.name
				dsn := h.user(t, db, "")
				sqltest.Exec(t, &db.db, fmt.Sprintf("GRANT ALL ON %[1]s.* TO %[1]s", user))
				theirs := openDSN(t, dsn, Options{}).Queue(sqltest.In(q.Table(), shortLease))
				change := func(text string) func() {
					return func() {
						sqltest.Exec(t, &db.db, fmt.Sprintf(text, user))
						ids, err := queryInts(t.Context(), db.db.DB, "SELECT ID FROM information_schema.PROCESSLIST WHERE USER = ?", user)
						require.NoError(t, err)
						for _, id := range ids {
							_, _ = db.SQL().ExecContext(t.Context(), fmt.Sprintf("KILL %d", id)) // it may have ended already
						}
					}
				}
				sqltest.RecoversAfterRevoke(t, &db.db, q, theirs, change(c.take), change(c.give))
			})
		})
	}
}

// In-flight messages survive when claims start to fail or have to use another index.
func TestInFlightMessages_SurviveClaimFailures(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, c := range map[string]struct{ take, give string }{
		"rights":          {"REVOKE ALL ON %s.jobs FROM %s", "GRANT SELECT, INSERT, UPDATE, DELETE ON %s.jobs TO %s"},
		"the table":       {"RENAME TABLE jobs TO jobs_old", "RENAME TABLE jobs_old TO jobs"},
		"the index":       {"ALTER TABLE jobs RENAME INDEX jobs_claim TO claims", ""},
		"an index at all": {"ALTER TABLE jobs DROP INDEX jobs_claim", ""},
		"those of FIFO":   {"ALTER TABLE jobs RENAME INDEX jobs_line TO by_key, DROP INDEX jobs_held", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachServer(t, func(t *testing.T, s services.Service) {
				h := newTestDB(t, s)
				db := h.open(t, Options{})
				table := sqlq.Standard("jobs", "main")
				table.FIFO = strings.Contains(name, "FIFO")
				q := newQueue(t, db, table)
				dsn := h.user(t, db, "")
				change := func(text string) func() {
					if text == "" {
						return nil
					}
					return func() { sqltest.Exec(t, &db.db, strings.ReplaceAll(text, "%s", h.name)) }
				}
				change("GRANT SELECT, INSERT, UPDATE, DELETE ON %s.jobs TO %s")()
				sqltest.KeepsInFlightWork(t, &db.db, q, openDSN(t, dsn, Options{}).Queue(q.Table()).Queue, change(c.take), change(c.give))
			})
		})
	}
}

// The user may claim rows but not delete them. The consumer stops claiming, and the results of its
// handlers are not lost.
func TestConsumer_StopsClaimingWithoutDeletePrivilege(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		db := h.open(t, Options{})
		q := newQueue(t, db, sqlq.Standard("jobs", "main"))
		user := h.name
		dsn := h.user(t, db, "")
		grant := func(text string) { sqltest.Exec(t, &db.db, fmt.Sprintf(text, h.name, user)) }
		grant("GRANT SELECT, INSERT, UPDATE, DELETE ON %s.jobs TO %s")
		theirs := openDSN(t, dsn, Options{}).Queue(sqltest.In(q.Table(), sqlq.Lease{For: time.Hour}))
		sqltest.StopsClaimingWhenAcksFail(t, &db.db, q, theirs.Queue, func() { grant("REVOKE DELETE ON %s.jobs FROM %s") }, func() { grant("GRANT DELETE ON %s.jobs TO %s") })
	})
}

// A connection limit below the number of workers only reduces concurrency.
func TestConsumer_WorksWithFewerConnectionsThanWorkers(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for name, form := range map[string]sqlq.Form{"lease": sqlq.Lease{}, "row lock": sqlq.RowLock{}} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				h := newTestDB(t, s)
				db := h.open(t, Options{})
				q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), form))
				user := h.name
				dsn := h.user(t, db, "WITH MAX_USER_CONNECTIONS 4")
				sqltest.Exec(t, &db.db, fmt.Sprintf("GRANT ALL ON %s.* TO %s", h.name, user))
				theirs := openDSN(t, dsn, Options{}).Queue(q.Table())
				sqltest.WorksWithConnectionLimit(t, &db.db, q, theirs.Queue, 4)
			})
		}
	})
}
