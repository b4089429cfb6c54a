package mysql

import (
	"net/url"
	"strings"
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A queue works with common SQL modes and table customizations.
func TestQueue_WorksWithCommonTablesAndSessions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, c := range map[string]struct{ mode, ddl, only string }{
		"ANSI":                  {"ANSI,STRICT_ALL_TABLES", "", ""},
		"no backslashes":        {"NO_BACKSLASH_ESCAPES,STRICT_ALL_TABLES", "", ""},
		"padded":                {"PAD_CHAR_TO_FULL_LENGTH,STRICT_ALL_TABLES", "", "mysql"},
		"as Oracle has it":      {"ORACLE,STRICT_ALL_TABLES", "", "mariadb"},
		"the history of rows":   {"", "ALTER TABLE jobs ADD SYSTEM VERSIONING", "mariadb"},
		"a column that is made": {"", "ALTER TABLE jobs ADD total int GENERATED ALWAYS AS (attempt * 2) STORED", ""},
		"an enum of groups":     {"", "ALTER TABLE jobs MODIFY queue ENUM('main', 'main.dead') NOT NULL", ""},
		"the last change":       {"", "ALTER TABLE jobs ADD updated_at TIMESTAMP(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6) ON UPDATE CURRENT_TIMESTAMP(6)", ""},
		"an audit":              {"", "CREATE TRIGGER audit AFTER UPDATE ON jobs FOR EACH ROW INSERT INTO audit VALUES (OLD.id)", ""},
		"latin1":                {"", "ALTER TABLE jobs CONVERT TO CHARACTER SET latin1 COLLATE latin1_german1_ci", ""},
		"no NULL for a text":    {"", "ALTER TABLE jobs MODIFY cause VARCHAR(500) NOT NULL DEFAULT '', MODIFY msg_key VARCHAR(255) NOT NULL DEFAULT '', MODIFY headers JSON NOT NULL DEFAULT ('{}')", ""},
		"partitions":            {"", "ALTER TABLE jobs DROP INDEX jobs_unique, DROP COLUMN unique_key PARTITION BY HASH (id) PARTITIONS 4", ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			eachServer(t, func(t *testing.T, s services.Service) {
				if c.only != "" && !strings.HasPrefix(string(s), c.only) {
					t.Skip("this server does not have the feature")
				}
				h := newTestDB(t, s)
				db := h.open(t, Options{})
				q := newQueue(t, db, sqlq.Standard("jobs", "main"))
				sqltest.Exec(t, &db.db, "CREATE TABLE audit (id bigint)")
				if c.ddl != "" {
					sqltest.Exec(t, &db.db, c.ddl)
				}
				if c.mode != "" {
					db = openDSN(t, with(h.dsn, "sql_mode", url.QueryEscape("'"+c.mode+"'")), Options{})
				}
				sqltest.SmokeTest(t, &db.db, db.Queue(q.Table()).Queue)
			})
		})
	}
}
