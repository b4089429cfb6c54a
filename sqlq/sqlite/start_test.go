package sqlite

import (
	"database/sql"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

const startDDL = `CREATE TABLE own (id INTEGER PRIMARY KEY, body TEXT, try INT%s, due INT, until INT, prio INT, grp TEXT%s, k TEXT, done INT%s); CREATE INDEX c ON own (due, id); CREATE INDEX g ON own (grp, due, id);
	CREATE INDEX d ON own (due, id) WHERE done IS NULL; CREATE TABLE dead (id INTEGER PRIMARY KEY, body TEXT, try INT, due INT, until INT, prio INT, grp TEXT, k TEXT, done INT)`

func grouped(t *sqlq.Table) {
	t.Group = "grp"
	t.GroupValue = "main"
	t.Cause = "k"
}

func keepProcessed(t *sqlq.Table) { t.ProcessedAt = "done" }

// Open rejects, or warns about, schema objects that would reject, skip or undo the queue's writes.
// The message names the object and the fix.
func TestOpen_ReportsSchemaProblems(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name     string
		columns  [3]string // SQL appended to the column try, the column grp and the column list
		ddl      string
		change   func(*sqlq.Table)
		dead     string // the dead-letter queue, used with MaxAttempts 3
		wantText string // part of the warning or error; empty if there is none
		refused  string // the setting that the error names; empty for a warning
	}{
		{"nothing", [3]string{}, "", nil, "table:dead", "", ""},
		{
			"a trigger on deletions whose table is gone",
			[3]string{},
			"CREATE TABLE audit (id); CREATE TRIGGER log AFTER DELETE ON own BEGIN INSERT INTO audit VALUES (OLD.id); END; DROP TABLE audit",
			nil, "", "audit", "database",
		},
		{
			"a trigger on attempts whose table is gone",
			[3]string{},
			"CREATE TABLE audit (id); CREATE TRIGGER log AFTER UPDATE OF try ON own BEGIN INSERT INTO audit VALUES (OLD.id); END; DROP TABLE audit",
			nil, "", "audit", "database",
		},
		{"a trigger with a function of another program", [3]string{}, "CREATE TRIGGER log AFTER UPDATE ON own BEGIN SELECT theirs(OLD.id); END", nil, "", "theirs", "database"},
		{"a collation that takes the dead group for the queue's", [3]string{1: " COLLATE NOCASE"}, "", grouped, "MAIN", "as equal to", "DeadLetter"},
		{"a constraint that refuses the dead group", [3]string{1: " CONSTRAINT known CHECK (grp IN ('main', ')'))"}, "", grouped, "main.dead", `constraint "known"`, "DeadLetter"},
		{"a constraint without a name", [3]string{0: " check(try < 4)"}, "", nil, "table:dead", "with attempt 4", "Name"},
		{"a constraint on attempts above the cap", [3]string{0: " CHECK (try < 5)"}, "", nil, "table:dead", "", ""},
		{"a constraint that one row that waits cannot meet", [3]string{2: ", /* ' */ CONSTRAINT \"spent\" CHECK (`try` <= [prio])"}, "INSERT INTO own (body, try, prio) VALUES ('a', 1, 5), ('b', 3, 3)", nil, "", `constraint "spent", CHECK (` + "`try` <= [prio]), would reject 1 waiting rows", ""},
		{"a constraint that rows meet", [3]string{2: ", CHECK (try <= prio)"}, "INSERT INTO own (body, try, prio) VALUES ('a', 1, 5)", nil, "", "", ""},
		{"a constraint of the dead table", [3]string{}, "DROP TABLE dead; CREATE TABLE dead (id INTEGER PRIMARY KEY, body TEXT, try INT CHECK (try < 3), due INT, until INT, prio INT, grp TEXT, k TEXT, done INT)", nil, "table:dead", `of table "dead"`, "DeadLetter"},

		{"a trigger that keeps rows", [3]string{}, "CREATE TRIGGER keep BEFORE DELETE ON own BEGIN SELECT RAISE(IGNORE); END", nil, "", `trigger "keep" of table own may reject, skip or undo a change`, ""},
		{"a trigger that keeps rows which stay anyway", [3]string{}, "CREATE TRIGGER keep BEFORE DELETE ON own BEGIN SELECT RAISE(IGNORE); END", keepProcessed, "", "", ""},
		{"a trigger that raises", [3]string{}, "CREATE TRIGGER keep AFTER UPDATE OF try, k ON own WHEN new.prio > 3 BEGIN SELECT raise (abort, 'no'); END", nil, "", "may reject, skip or undo a change", ""},
		{"a trigger that raises for other columns", [3]string{}, "CREATE TRIGGER keep AFTER UPDATE OF prio, k ON own BEGIN SELECT RAISE(ABORT, 'no'); END", nil, "", "", ""},
		{"a trigger that undoes changes", [3]string{}, "CREATE TRIGGER keep AFTER UPDATE ON own BEGIN UPDATE own SET prio = 1, try = old.try WHERE id = old.id; END", nil, "", "may reject, skip or undo a change", ""},
		{"a trigger whose text hides its effect", [3]string{}, "CREATE TRIGGER keep AFTER UPDATE ON own BEGIN UPDATE own SET (try) = (old.try) WHERE id = old.id; END", nil, "", "may reject, skip or undo a change", ""},
		{"a trigger that refuses dead letters", [3]string{}, "CREATE TRIGGER keep BEFORE INSERT ON dead BEGIN SELECT RAISE(FAIL, 'no'); END", nil, "table:dead", `trigger "keep" of table dead`, ""},

		{"a trigger that keeps messages out", [3]string{}, "CREATE TRIGGER keep BEFORE INSERT ON own WHEN new.prio > 3 BEGIN SELECT RAISE(IGNORE); END", nil, "", "publishing an affected message fails", ""},
		{"a trigger that refuses messages, which their publishers see", [3]string{}, "CREATE TRIGGER keep AFTER INSERT ON own WHEN new.prio > 3 BEGIN SELECT RAISE(ABORT, 'no'); END", nil, "", "", ""},
		{"a message that takes another's place", [3]string{2: ", UNIQUE (k) ON CONFLICT REPLACE"}, "", nil, "", "deletes the earlier message", ""},

		{"a foreign key to the table", [3]string{}, "CREATE TABLE refers (job INT REFERENCES own)", nil, "", `column "job" of table "refers"`, ""},
		{"a foreign key to rows that stay", [3]string{}, "CREATE TABLE refers (job INT REFERENCES own)", keepProcessed, "", "", ""},
		{"a unique index that dead letters share", [3]string{}, "CREATE UNIQUE INDEX once ON own (grp, k)", grouped, "main.dead", `unique index "once" (grp, k)`, ""},
		{"a unique index of the dead table", [3]string{}, "CREATE UNIQUE INDEX once ON dead (k)", nil, "table:dead", `unique index "once" of table "dead"`, ""},

		{"a dead table with another type", [3]string{}, "DROP TABLE dead; CREATE TABLE dead (id INTEGER PRIMARY KEY, body TEXT, try INT, due INT, until INT, prio INT, grp INT, k TEXT, done INT)", nil, "table:dead", `column "grp" of table "dead"`, "DeadLetter"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			db := openFile(t, Options{})
			sqltest.Exec(t, &db.db, fmt.Sprintf(startDDL, c.columns[0], c.columns[1], c.columns[2]))
			sqltest.Exec(t, &db.db, c.ddl+"; SELECT 1")
			table := sqlq.Table{Name: "own", ID: "id", Payload: "body", Attempt: "try", RetryAfter: "due", LockedUntil: "until"}
			if c.change != nil {
				c.change(&table)
			}
			sqltest.CheckOpen(t, db.Queue(table), c.dead, c.wantText, c.refused)
		})
	}
}

// Open checks a wrapped pool's journal mode, and the foreign keys that the pool enforces.
func TestWrap_ChecksJournalModeAndForeignKeys(t *testing.T) {
	t.Parallel()
	const named = `DROP TABLE jobs; CREATE TABLE names (name TEXT PRIMARY KEY); CREATE TABLE jobs (id INTEGER PRIMARY KEY, queue TEXT NOT NULL REFERENCES %s,
		attempt INTEGER, retry_after INTEGER NOT NULL, locked_until INTEGER, created_at INTEGER, msg_key TEXT, unique_key TEXT, headers TEXT, cause TEXT, payload TEXT)`
	for _, c := range []struct{ pragma, more, wantText, refused string }{
		{"journal_mode(WAL)", "", "", ""},
		{"journal_mode(MEMORY)", "", "MEMORY", ""},
		{"journal_mode(OFF)", "", "OFF", "journal_mode"},
		{"journal_mode(WAL)&_pragma=foreign_keys(1)", "CREATE TABLE refers (job INT REFERENCES jobs ON DELETE CASCADE)", "", ""},
		{"journal_mode(WAL)&_pragma=foreign_keys(1)", "CREATE TABLE refers (job INT REFERENCES jobs)", "referenced by another table", ""},
		{"journal_mode(WAL)&_pragma=foreign_keys(1)", "CREATE TABLE refers (job INT NOT NULL REFERENCES jobs ON DELETE SET NULL)", `column "job" of table "refers"`, ""},
		{"journal_mode(WAL)&_pragma=foreign_keys(1)", "CREATE TABLE runs (id INTEGER PRIMARY KEY, job INT REFERENCES jobs ON DELETE CASCADE); CREATE TABLE logs (run INT REFERENCES runs)", `column "run" of table "logs"`, ""},
		{"journal_mode(WAL)&_pragma=foreign_keys(1)", fmt.Sprintf(named, "names (name)"), `which does not contain "main"`, "GroupValue"},
		{"journal_mode(WAL)&_pragma=foreign_keys(1)", fmt.Sprintf(named, "names"), `which does not contain "main"`, "GroupValue"},
	} {
		t.Run(c.pragma+c.more, func(t *testing.T) {
			pool, err := sql.Open("sqlite", "file:"+filepath.Join(t.TempDir(), "q.db")+"?_txlock=immediate&_pragma="+c.pragma)
			require.NoError(t, err)
			defer pool.Close()
			db, err := Wrap(pool, Options{})
			require.NoError(t, err)
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			if c.more != "" {
				sqltest.Exec(t, &db.db, c.more)
			}
			sqltest.CheckOpen(t, q, "", c.wantText, c.refused)
		})
	}
}

// The claim index is recognized even if statistics of a tiny table make the planner ignore it.
func TestAnIndexIsFoundOnATableThatWasAnalysedWhenItWasSmall(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		change func(*sqlq.Table)
	}{
		{"plain", func(*sqlq.Table) {}},
		{"lines", func(t *sqlq.Table) { t.FIFO = true }},
		{"priorities and processed rows", func(t *sqlq.Table) {
			t.Priority = "priority"
			t.ProcessedAt = "processed_at"
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := openFile(t, Options{})
			table := sqlq.Standard("jobs", "main")
			c.change(&table)
			q := newQueue(t, db, table)
			sqltest.Publish(t, q, "a")
			sqltest.Exec(t, &db.db, "ANALYZE")
			sqltest.CheckClaimIndexWarning(t, q.Queue)
		})
	}
}
