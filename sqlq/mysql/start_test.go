package mysql

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

func grouped(t *sqlq.Table) {
	t.Group = "grp"
	t.GroupValue = "main"
	t.Cause = "k"
}

func keepProcessed(t *sqlq.Table) { t.ProcessedAt = "done" }

const groupIndex = "; CREATE INDEX g ON own (grp, due, id)"

// startCases are schemas that Open accepts, warns about or rejects. Each ddl runs after the tables
// own and dead have been created with the same columns and indexes.
var startCases = []struct {
	name     string
	ddl      string
	change   func(*sqlq.Table)
	dead     string // the dead-letter queue, used with MaxAttempts 3
	wantText string // part of the warning or error; empty if there is none
	refused  string // the setting that the error names; empty for a warning
}{
	{"an enum without the dead group", "ALTER TABLE own MODIFY grp ENUM ('main', 'it''s')" + groupIndex, grouped, "main.dead", `cannot store "main.dead"`, "DeadLetter"},
	{"an enum without the group", "ALTER TABLE own MODIFY grp ENUM ('other')" + groupIndex, grouped, "other", `cannot store "main"`, "GroupValue"},
	{"a table of groups without the dead group", "CREATE TABLE names (name VARCHAR(20) PRIMARY KEY) SELECT 'main' AS name; ALTER TABLE own MODIFY grp VARCHAR(20), ADD FOREIGN KEY (grp) REFERENCES names (name)" + groupIndex, grouped, "main.dead", "which does not contain \"main.dead\"", "DeadLetter"},
	{"an enum with both", "ALTER TABLE own MODIFY grp ENUM ('main', 'it''s')" + groupIndex, grouped, "it's", "", ""},
	{"a group that is too short", "ALTER TABLE own MODIFY grp VARCHAR(6)" + groupIndex, grouped, "main.dead", `varchar(6) cannot store "main.dead"`, "DeadLetter"},
	{"a character set that lacks the dead group", "ALTER TABLE own MODIFY grp VARCHAR(20) CHARACTER SET latin1" + groupIndex, grouped, "мертвый", `cannot store "мертвый"`, "DeadLetter"},
	{"a collation that takes the dead group for the queue's", "ALTER TABLE own MODIFY grp VARCHAR(20) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci" + groupIndex, grouped, "Máin", "as equal to", "DeadLetter"},
	{"a constraint that refuses the dead group", "ALTER TABLE own ADD CONSTRAINT known CHECK (grp IN ('main', 'si`de', 'it''s'))" + groupIndex, grouped, "main.dead", `constraint "known"`, "DeadLetter"},
	{"a constraint on attempts below the cap", "ALTER TABLE own ADD CONSTRAINT few CHECK (try < 4)", nil, "dead", `with attempt 4`, "Name"},
	{"a constraint on attempts above the cap", "ALTER TABLE own ADD CHECK (try < 5)", nil, "dead", "", ""},
	{"a constraint of a column", "ALTER TABLE own MODIFY try INT CHECK (try < 3)", nil, "", `with attempt 3`, "Name"},
	{"a constraint that one row that waits cannot meet", "ALTER TABLE own ADD CONSTRAINT spent CHECK (try <= prio); INSERT INTO own (body, try, prio) VALUES ('a', 1, 5), ('b', 3, 3)", nil, "", `would reject 1 waiting rows`, ""},
	{"a constraint that rows meet", "ALTER TABLE own ADD CHECK (try <= prio); INSERT INTO own (body, try, prio) VALUES ('a', 1, 5)", nil, "", "", ""},
	{"a constraint of the dead table", "ALTER TABLE dead ADD CONSTRAINT few CHECK (try < 3)", nil, "dead", `constraint "few" of table "dead"`, "DeadLetter"},

	{"a trigger that raises", "CREATE TRIGGER stop BEFORE DELETE ON own FOR EACH ROW BEGIN IF OLD.prio > 3 THEN SIGNAL SQLSTATE '45000'; END IF; END", nil, "", `trigger "stop" of table own may reject or undo a change`, ""},
	{"a trigger that raises for rows which stay anyway", "CREATE INDEX d ON own (done, due, id); CREATE TRIGGER stop BEFORE DELETE ON own FOR EACH ROW SIGNAL SQLSTATE '45000'", keepProcessed, "", "", ""},
	{"a trigger that writes a column of the queue's", "CREATE TRIGGER stop BEFORE UPDATE ON own FOR EACH ROW SET NEW.`try` = OLD.try", nil, "", "may reject or undo a change", ""},
	{"a trigger that refuses dead letters", "CREATE TRIGGER stop BEFORE INSERT ON dead FOR EACH ROW SIGNAL SQLSTATE '45000'", nil, "dead", `trigger "stop" of table dead`, ""},
	{"a trigger whose text hides its effect", "CREATE TRIGGER stop BEFORE UPDATE ON own FOR EACH ROW CALL check_row()", nil, "", "may reject or undo a change", ""},

	{"a foreign key to the table", "CREATE TABLE refers (job BIGINT, CONSTRAINT theirs FOREIGN KEY (job) REFERENCES own (id))", nil, "", "foreign key theirs of table refers", ""},
	{"a foreign key that follows", "CREATE TABLE refers (job BIGINT, other BIGINT, FOREIGN KEY (job) REFERENCES own (id) ON DELETE CASCADE, FOREIGN KEY (other) REFERENCES own (id) ON DELETE SET NULL)", nil, "", "", ""},
	{"a foreign key behind one that follows", "CREATE TABLE runs (id BIGINT PRIMARY KEY, job BIGINT, FOREIGN KEY (job) REFERENCES own (id) ON DELETE CASCADE); CREATE TABLE logs (run BIGINT, CONSTRAINT theirs FOREIGN KEY (run) REFERENCES runs (id))", nil, "", "foreign key theirs of table logs", ""},
	{"a foreign key to rows that stay", "CREATE INDEX d ON own (done, due, id); CREATE TABLE refers (job BIGINT, FOREIGN KEY (job) REFERENCES own (id))", keepProcessed, "", "", ""},

	{"a unique index that dead letters share", "CREATE UNIQUE INDEX once ON own (grp, k)" + groupIndex, grouped, "main.dead", `unique index "once" (grp, k)`, ""},
	{"a unique index of the dead table", "CREATE UNIQUE INDEX once ON dead (k)", nil, "dead", `unique index "once" of table "dead"`, ""},
	{"a unique index that nothing changes", "CREATE UNIQUE INDEX once ON own (k)", nil, "dead", "", ""},

	{"a dead table with a shorter column", "ALTER TABLE dead MODIFY k VARCHAR(10)", nil, "dead", `column "k" of table "dead" holds 10 characters`, "DeadLetter"},
	{"a dead table with a shorter payload", "ALTER TABLE dead MODIFY body TEXT", nil, "dead", `column "body" of table "dead"`, "DeadLetter"},
	{"a dead table with a smaller number", "ALTER TABLE dead MODIFY prio SMALLINT", nil, "dead", `column "prio" of table "dead" has the type smallint`, "DeadLetter"},
	{"a dead table without a sign", "ALTER TABLE dead MODIFY prio INT UNSIGNED", nil, "dead", `column "prio" of table "dead" has the type int`, "DeadLetter"},
	{"a dead table with coarser times", "ALTER TABLE dead MODIFY due DATETIME", nil, "dead", `column "due" of table "dead" has the type datetime`, "DeadLetter"},
	{"a dead table with another character set", "ALTER TABLE dead MODIFY grp VARCHAR(20) CHARACTER SET latin1", nil, "dead", `has the character set latin1`, "DeadLetter"},
	{"a dead table with wider columns", "ALTER TABLE dead MODIFY prio BIGINT; ALTER TABLE own MODIFY k VARCHAR(5), MODIFY due DATETIME(3)", nil, "dead", "", ""},
	{"a dead table whose cause is shorter", "ALTER TABLE dead MODIFY k VARCHAR(10)", func(t *sqlq.Table) { t.Cause = "k" }, "dead", "", ""},
}

// Open rejects, or warns about, schema objects that would reject or undo the queue's writes. The
// message names the object and the fix.
func TestOpen_ReportsSchemaProblems(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range startCases {
		eitherServer(t, c.name, func(t *testing.T, s services.Service) {
			t.Run(c.name, func(t *testing.T) {
				db := openFresh(t, s, Options{})
				sqltest.Exec(t, &db.db, ownDDL)
				sqltest.Exec(t, &db.db, "ALTER TABLE own ADD done DATETIME(6), MODIFY try INT, ADD INDEX c (due, id)")
				sqltest.Exec(t, &db.db, "CREATE TABLE dead LIKE own")
				text := c.ddl
				if strings.Contains(text, "BEGIN") {
					sqltest.Exec(t, &db.db, text)
					text = ""
				}
				for _, one := range strings.Split(text, "; ") {
					if one != "" {
						sqltest.Exec(t, &db.db, one)
					}
				}
				table := ownTable()
				if c.change != nil {
					c.change(&table)
				}
				sqltest.CheckOpen(t, db.Queue(table), c.dead, c.wantText, c.refused)
			})
		})
	}
}

// Open warns about session settings that would break a delivery, but only for the claim forms and
// handlers that they affect.
func TestOpen_WarnsAboutSessionSettings(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	lease := sqlq.Lease{}
	row := sqlq.RowLock{}
	for _, c := range []struct {
		name, value   string
		maria         int // 1: MariaDB only; -1: MySQL only
		form          sqlq.Form
		transactional bool
		handler       time.Duration
		warns         bool
	}{
		{"wait_timeout", "5", 0, row, true, 0, true},
		{"wait_timeout", "5", 0, row, true, time.Second, false},
		{"wait_timeout", "20", 0, row, false, 0, false},
		{"wait_timeout", "5", 0, row, false, 0, true},
		{"wait_timeout", "5", 0, lease, false, 0, false},
		{"idle_transaction_timeout", "5", 1, lease, true, 0, true},
		{"idle_write_transaction_timeout", "5", 1, row, true, 0, true},
		{"idle_transaction_timeout", "5", 1, lease, false, 0, false},
		{"max_execution_time", "900", -1, lease, false, 0, true},
		{"max_statement_time", "0.9", 1, lease, false, 0, true},
		{"max_statement_time", "60", 1, lease, false, 0, false},
		{"time_zone", "%27%2B01:00%27", 0, lease, false, 0, true},
		{"time_zone", "%27%2B00:00%27", 0, lease, false, 0, false},
	} {
		eachServer(t, func(t *testing.T, s services.Service) {
			if maria := s == services.MariaDB; c.maria > 0 && !maria || c.maria < 0 && maria {
				return
			}
			t.Run(fmt.Sprintf("%s=%s %T %v %v", c.name, c.value, c.form, c.transactional, c.handler), func(t *testing.T) {
				h := newTestDB(t, s)
				q := newQueue(t, h.open(t, Options{}), sqltest.In(sqlq.Standard("jobs", "main"), c.form))
				q = openDSN(t, with(h.dsn, c.name, c.value), Options{}).Queue(q.Table())
				var warnings []string
				r := settle.Registration{Timeout: c.handler, Notify: func(n settle.Notice) { warnings = append(warnings, n.Err.Error()) }}
				if c.transactional {
					source, _ := transactional(q, func(context.Context, *sql.Tx, *settle.Delivery) settle.Outcome { return settle.Ack() })
					sqltest.Open(t, source, r)
				} else {
					sqltest.Open(t, q, r)
				}
				if !c.warns {
					assert.Empty(t, warnings)
					return
				}
				require.Len(t, warnings, 1)
				assert.Contains(t, warnings[0], c.name)
			})
		})
	}
}

// Open warns about harmful server-wide settings. The test passes their values to the checker
// instead of changing the server.
func TestOpen_WarnsAboutServerSettings(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	table := sqlq.Standard("jobs", "main")
	table.Form = sqlq.RowLock{}
	for wantText, s := range map[string]variables{
		"innodb_rollback_on_timeout is on": {"innodb_rollback_on_timeout": "ON"},
		"lock_wait_timeout is 0":           {"lock_wait_timeout": "0"},
		"":                                 {"lock_wait_timeout": "1", "innodb_rollback_on_timeout": "OFF", "wait_timeout": "28800"},
	} {
		k := &checker{l: &schema.Layout{Table: schema.Table{Table: table}}, vars: s}
		require.NoError(t, k.checkTimeouts(t.Context()))
		if wantText == "" {
			assert.Empty(t, k.warnings)
			continue
		}
		require.Len(t, k.warnings, 1)
		assert.ErrorContains(t, k.warnings[0], wantText)
	}
}

// createDSTZone creates a time zone that is at UTC now and starts daylight saving time in six months.
func createDSTZone(t *testing.T, db *DB) string {
	const name, id = "Settle/Summer", 1_999_999
	begins := time.Now().AddDate(0, 6, 0).Unix()
	for _, text := range []string{
		fmt.Sprintf("REPLACE INTO mysql.time_zone (Time_zone_id, Use_leap_seconds) VALUES (%d, 'N')", id),
		fmt.Sprintf("REPLACE INTO mysql.time_zone_transition_type (Time_zone_id, Transition_type_id, `Offset`, Is_DST, Abbreviation) VALUES (%d, 0, 0, 0, 'UTC'), (%d, 1, 3600, 1, 'SST')", id, id),
		fmt.Sprintf("REPLACE INTO mysql.time_zone_transition (Time_zone_id, Transition_time, Transition_type_id) VALUES (%d, 0, 0), (%d, %d, 1), (%d, %d, 0)", id, id, begins, id, begins+90*86400),
		fmt.Sprintf("REPLACE INTO mysql.time_zone_name (Name, Time_zone_id) VALUES ('%s', %d)", name, id),
	} {
		sqltest.Exec(t, &db.db, text)
	}
	return name
}

// Open warns about a time zone that is at UTC today but not in six months, for both TIMESTAMP and
// DATETIME columns.
func TestOpen_WarnsAboutDaylightSavingTime(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		db := h.open(t, Options{})
		zone := createDSTZone(t, db)
		sqltest.Exec(t, &db.db, strings.Replace(ownDDL, "due DATETIME(6)", "due TIMESTAMP(6) NULL", 1))
		sqltest.Exec(t, &db.db, "ALTER TABLE own ADD INDEX c (due, id), ADD INDEX d (strict, id)")
		theirs := openDSN(t, with(h.dsn, "time_zone", "%27"+strings.ReplaceAll(zone, "/", "%2F")+"%27"), Options{})
		sqltest.CheckOpen(t, theirs.Queue(ownTable()), "", `"due" is a TIMESTAMP`, "")
		sqltest.CheckOpen(t, db.Queue(ownTable()), "", "", "")
		table := ownTable()
		table.RetryAfter = "strict"
		sqltest.CheckOpen(t, theirs.Queue(table), "", `"strict" is a DATETIME`, "")
	})
}

// otherZoneConn is a connection that reports the server's global time zone as -05:00.
type otherZoneConn struct{ engine.Conn }

func (e otherZoneConn) Query(ctx context.Context, text string, args ...any) (engine.Rows, error) {
	return e.Conn.Query(ctx, strings.ReplaceAll(text, "@@GLOBAL.time_zone", "'-05:00'"), args...)
}

// Open warns about a column that defaults to the server's local time, although the library's
// sessions use UTC.
func TestOpen_WarnsAboutLocalTimeDefault(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		for column, wantText := range map[string]string{
			"DATETIME NOT NULL DEFAULT CURRENT_TIMESTAMP":         "5h0m0s",
			"DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6))":     "",
			"TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP":        "",
			"DATETIME NOT NULL DEFAULT (NOW() + INTERVAL 1 HOUR)": "5h0m0s",
		} {
			db := openFresh(t, s, Options{})
			sqltest.Exec(t, &db.db, "CREATE TABLE own (id INT PRIMARY KEY, due "+column+")")
			c, err := db.db.DB.Conn(t.Context())
			require.NoError(t, err)
			l, err := db.db.Layout(t.Context(), c, sqlq.Table{Name: "own", ID: "id", RetryAfter: "due"}, "own")
			require.NoError(t, err)
			k := &checker{c: otherZoneConn{c}, l: l, vars: variables{"time_zone": "+00:00"}}
			require.NoError(t, k.checkTimeZone(t.Context()))
			require.NoError(t, c.Close())
			if wantText == "" {
				assert.Empty(t, k.warnings, column)
				continue
			}
			require.Len(t, k.warnings, 1, column)
			assert.ErrorContains(t, k.warnings[0], wantText)
		}
	})
}

// Reaching the connection limit is a temporary error (Transient). A locked account is not.
func TestOpen_ConnectionLimitIsTemporary(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		db := h.open(t, Options{})
		q := newQueue(t, db, sqlq.Standard("jobs", "main"))
		user := h.name
		dsn := h.user(t, db, "WITH MAX_USER_CONNECTIONS 1")
		sqltest.Exec(t, &db.db, fmt.Sprintf("GRANT ALL ON %s.* TO %s", h.name, user))
		first := openDSN(t, dsn, Options{})
		held, err := first.SQL().Conn(t.Context())
		require.NoError(t, err)
		theirs := openDSN(t, dsn, Options{}).Queue(q.Table())
		e := sqltest.OpenError(t, theirs, settle.Registration{})
		assert.True(t, e.Transient, "%v", e)
		assert.ErrorContains(t, e, "MAX_USER_CONNECTIONS")
		require.NoError(t, held.Close())
		require.NoError(t, first.Close())
		sqltest.Exec(t, &db.db, fmt.Sprintf("ALTER USER %s ACCOUNT LOCK", user))
		e = sqltest.OpenError(t, theirs, settle.Registration{})
		assert.False(t, e.Transient)
		assert.Equal(t, "database", e.Setting)
	})
}
