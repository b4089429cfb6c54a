package postgres

import (
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestQueue_WorksWithCommonTableAndSessionSetups(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, c := range map[string]struct{ setting, value, ddl string }{
		"old strings":          {"standard_conforming_strings", "off", ""},
		"bytes as escapes":     {"bytea_output", "escape", ""},
		"dates of Germany":     {"DateStyle", "German", ""},
		"intervals of SQL":     {"IntervalStyle", "sql_standard", ""},
		"a zone of half hours": {"TimeZone", "Asia/Kolkata", ""},
		"NULL by equality":     {"transform_null_equals", "on", ""},
		"no rows by security":  {"row_security", "off", ""},
		"an audit by a trigger": {"", "", `CREATE TABLE audit (line text); CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $f$
			BEGIN INSERT INTO audit VALUES (TG_OP || coalesce(NEW.id, OLD.id)); RETURN coalesce(NEW, OLD); END $f$;
			CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON jobs FOR EACH ROW EXECUTE FUNCTION audit()`},
		"the time of the last change": {"", "", `ALTER TABLE jobs ADD updated_at timestamptz; CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $f$
			BEGIN NEW.updated_at = now(); RETURN NEW; END $f$; CREATE TRIGGER touch BEFORE INSERT OR UPDATE ON jobs FOR EACH ROW EXECUTE FUNCTION touch()`},
		"ids of its own": {"", "", "ALTER TABLE jobs ALTER id DROP IDENTITY; ALTER TABLE jobs ALTER id TYPE uuid USING gen_random_uuid(), ALTER id SET DEFAULT gen_random_uuid()"},
		"a customer": {"", "", `CREATE TABLE customers (id int PRIMARY KEY); INSERT INTO customers VALUES (1);
			ALTER TABLE jobs ADD customer int NOT NULL DEFAULT 1 REFERENCES customers DEFERRABLE INITIALLY DEFERRED`},
		"indexes of its own":        {"", "", "CREATE INDEX ON jobs (md5(payload)) WHERE octet_length(payload) < 100; CREATE INDEX ON jobs USING gin (headers)"},
		"waits of a millisecond":    {"lock_timeout", "1", ""},
		"a column that is computed": {"", "", "ALTER TABLE jobs ADD total int GENERATED ALWAYS AS (attempt * 2) STORED"},
		"ids that only it makes":    {"", "", "ALTER TABLE jobs ALTER id SET GENERATED ALWAYS"},
		"an enum of groups":         {"", "", "CREATE TYPE groups AS ENUM ('main', 'main.dead'); DROP INDEX IF EXISTS jobs_unique; ALTER TABLE jobs ALTER queue TYPE groups USING queue::groups"},
		"no NULL for a text": {"", "", `ALTER TABLE jobs ALTER cause SET DEFAULT '', ALTER cause SET NOT NULL, ALTER msg_key SET DEFAULT '', ALTER msg_key SET NOT NULL,
			ALTER headers SET DEFAULT '{}', ALTER headers SET NOT NULL`},
		"a short attempt":        {"", "", "ALTER TABLE jobs ALTER attempt TYPE smallint"},
		"a collation of its own": {"", "", "CREATE COLLATION folds (provider = icu, locale = 'und-u-ks-level2', deterministic = false); ALTER TABLE jobs ALTER queue TYPE text COLLATE folds"},
		"forced row security":    {"", "", "ALTER TABLE jobs ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY; CREATE POLICY every ON jobs USING (true)"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			q := newQueue(t, h.open(t, Options{}), sqlq.Standard("jobs", "main"))
			if c.ddl != "" {
				sqltest.Exec(t, &q.db.db, c.ddl)
			}
			db := q.db
			if c.setting != "" {
				db = openURL(t, withParam(h.url, c.setting, c.value), Options{})
			}
			sqltest.SmokeTest(t, &db.db, db.Queue(q.Table()).Queue)
		})
	}
}
