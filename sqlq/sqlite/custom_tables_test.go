package sqlite

import (
	"strings"
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// A queue works with common table customizations.
func TestQueue_WorksWithCommonTables(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	const columns = `(id INTEGER PRIMARY KEY, queue TEXT NOT NULL, attempt INTEGER NOT NULL DEFAULT 1, priority INTEGER NOT NULL DEFAULT 0, retry_after INTEGER NOT NULL DEFAULT 0,
		locked_until INTEGER, created_at INTEGER NOT NULL DEFAULT 0, msg_key TEXT, unique_key TEXT, headers TEXT, cause TEXT, payload TEXT NOT NULL)`
	for name, ddl := range map[string]string{
		"the last change": "CREATE TABLE jobs " + columns[:len(columns)-1] + `, updated_at INTEGER); CREATE TRIGGER touch AFTER UPDATE ON jobs BEGIN
			UPDATE jobs SET updated_at = unixepoch() WHERE id = NEW.id; END`,
		"an audit": "CREATE TABLE jobs " + columns + `; CREATE TABLE audit (id); CREATE TRIGGER audit AFTER DELETE ON jobs BEGIN INSERT INTO audit VALUES (OLD.id); END;
			CREATE TRIGGER audit_insert AFTER INSERT ON jobs BEGIN INSERT INTO audit VALUES (NEW.id); END`,
		"UTF-16": "PRAGMA encoding = 'UTF-16'; CREATE TABLE jobs " + columns,
		"no NULL for a text": "CREATE TABLE jobs " + strings.Replace(columns, "msg_key TEXT, unique_key TEXT, headers TEXT, cause TEXT",
			"msg_key TEXT NOT NULL DEFAULT '', unique_key TEXT, headers TEXT NOT NULL DEFAULT '{}', cause TEXT NOT NULL DEFAULT ''", 1),
		"strict":            "CREATE TABLE jobs " + columns + " STRICT",
		"a computed column": "CREATE TABLE jobs " + columns[:len(columns)-1] + ", total INTEGER GENERATED ALWAYS AS (attempt * 2) STORED)",
		"a check":           "CREATE TABLE jobs " + columns[:len(columns)-1] + ", CHECK (attempt BETWEEN 1 AND 4))",
		"ids of its own":    "CREATE TABLE jobs " + columns[:1] + "id TEXT PRIMARY KEY" + columns[len("(id INTEGER PRIMARY KEY"):] + " WITHOUT ROWID",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := openFile(t, Options{})
			sqltest.Exec(t, &db.db, ddl)
			sqltest.SmokeTest(t, &db.db, db.Queue(sqlq.Standard("jobs", "main")).Queue)
		})
	}
}
