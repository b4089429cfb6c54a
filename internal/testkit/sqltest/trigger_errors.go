package sqltest

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file creates triggers that reject changes to some rows, with any error code that the server
// can raise.

// TriggerError is an error that a trigger can raise.
type TriggerError struct {
	Name string // the error code, for failure messages
	SQL  string // the trigger statement that raises it
}

// Operation is a queue operation on the standard table, described as a trigger sees it. Its condition
// may use OLD, and NEW except in a DELETE. It must be valid in all SQL dialects.
type Operation struct {
	Name  string
	Event string // UPDATE or DELETE
	When  string // empty: always
}

// The operations that a trigger can reject.
var (
	// OnClaim is a claim. It does not match the claim of a row lock, which writes nothing.
	OnClaim = Operation{"claim", "UPDATE", "NEW.attempt > OLD.attempt AND NEW.cause IS NULL"}
	// OnAck is the settlement of a row in a table without ProcessedAt.
	OnAck = Operation{"ack", "DELETE", ""}
	// OnCause is any update that stores a cause in the row.
	OnCause = Operation{"cause", "UPDATE", "NEW.cause IS NOT NULL"}
	// OnRetry is an immediate retry under a lease. OnRowLockRetry is a retry under a row lock.
	OnRetry        = Operation{"retry", "UPDATE", "NEW.locked_until IS NULL AND NEW.attempt = OLD.attempt AND NEW.queue = OLD.queue AND NEW.retry_after = OLD.retry_after"}
	OnRowLockRetry = Operation{"retry", "UPDATE", "NEW.attempt > OLD.attempt AND NEW.queue = OLD.queue"}
	// OnDeadLetter is a dead letter that goes to another group.
	OnDeadLetter = Operation{"dead letter", "UPDATE", "NEW.queue <> OLD.queue"}
	// OnReference is the ack of a row that another table references. A foreign key rejects it,
	// instead of a trigger.
	OnReference = Operation{Name: "ack of what is referred to"}
	// OnUpdate is any update, including one that changes only time columns.
	OnUpdate = Operation{"update", "UPDATE", ""}
)

// RejectEvery is the size of a block of rows. [RejectRows] rejects one row in each block.
const RejectEvery = 20

// IsRejectedRow reports whether [RejectRows] rejects the row with this id: the seventh of every
// twenty.
func IsRejectedRow(id int64) bool { return id%RejectEvery == 7 }

// RejectRows creates a trigger on the table jobs that rejects the operation m for one row in twenty.
// Successive rejected rows cycle through raises.
func RejectRows(t testing.TB, db *engine.Database, m Operation, raises ...TriggerError) {
	t.Helper()
	if m == OnReference {
		Exec(t, db, "CREATE TABLE refers (job BIGINT, FOREIGN KEY (job) REFERENCES jobs (id))")
		Exec(t, db, fmt.Sprintf("INSERT INTO refers SELECT id FROM jobs WHERE id %% %d = 7", RejectEvery))
		return
	}
	odd := fmt.Sprintf("OLD.id %% %d = 7", RejectEvery)
	if m.When != "" {
		odd += " AND " + m.When
	}
	nth := func(i int) string {
		div := map[string]string{"mysql": "DIV"}[db.Dialect.Name()]
		if div == "" {
			div = "/"
		}
		return fmt.Sprintf("(OLD.id %s %d) %% %d = %d", div, RejectEvery, len(raises), i)
	}
	var body strings.Builder
	switch db.Dialect.Name() {
	case "postgres":
		for i, r := range raises {
			fmt.Fprintf(&body, "IF %s THEN %s; END IF; ", nth(i), r.SQL)
		}
		result := map[string]string{"DELETE": "OLD"}[m.Event]
		if result == "" {
			result = "NEW"
		}
		Exec(t, db, fmt.Sprintf("CREATE OR REPLACE FUNCTION refuse_jobs() RETURNS trigger LANGUAGE plpgsql AS $f$ BEGIN IF %s THEN %s END IF; RETURN %s; END $f$", odd, body.String(), result))
		Exec(t, db, fmt.Sprintf("CREATE TRIGGER refuse_jobs BEFORE %s ON jobs FOR EACH ROW EXECUTE FUNCTION refuse_jobs()", m.Event))
	case "mysql":
		for i, r := range raises {
			fmt.Fprintf(&body, "IF %s THEN %s; END IF; ", nth(i), r.SQL)
		}
		Exec(t, db, fmt.Sprintf("CREATE TRIGGER refuse_jobs BEFORE %s ON jobs FOR EACH ROW BEGIN IF %s THEN %s END IF; END", m.Event, odd, body.String()))
	default:
		for i, r := range raises {
			Exec(t, db, fmt.Sprintf("CREATE TRIGGER refuse_jobs_%d BEFORE %s ON jobs WHEN %s AND %s BEGIN SELECT %s; END", i, m.Event, odd, nth(i), r.SQL))
		}
	}
}

// StopRejecting undoes [RejectRows]. raises is the number of errors that were passed to it.
func StopRejecting(t testing.TB, db *engine.Database, m Operation, raises int) {
	t.Helper()
	AllowFallbacks(t) // the fault may end between a group and its parts
	if m == OnReference {
		Exec(t, db, "DELETE FROM refers")
		return
	}
	switch db.Dialect.Name() {
	case "postgres":
		Exec(t, db, "DROP TRIGGER refuse_jobs ON jobs")
	case "mysql":
		Exec(t, db, "DROP TRIGGER refuse_jobs")
	default:
		for i := range raises {
			Exec(t, db, fmt.Sprintf("DROP TRIGGER refuse_jobs_%d", i))
		}
	}
}

// TriggerErrors returns the errors that a trigger can raise in the database. The first [SampleSize]
// are the most diverse, and make test uses only those.
func TriggerErrors(db *engine.Database) []TriggerError {
	var all []TriggerError
	switch db.Dialect.Name() {
	case "postgres":
		for _, state := range slices.Concat(sampleStates, strings.Fields(postgresStates)) {
			if !slices.ContainsFunc(all, func(r TriggerError) bool { return r.Name == state }) {
				all = append(all, TriggerError{state, "RAISE EXCEPTION 'not this one' USING ERRCODE = '" + state + "'"})
			}
		}
	case "mysql":
		for _, pair := range strings.Fields(mysqlErrors) {
			number, state, _ := strings.Cut(pair, "/")
			all = append(all, TriggerError{pair, fmt.Sprintf("SIGNAL SQLSTATE '%s' SET MYSQL_ERRNO = %s, MESSAGE_TEXT = 'not this one'", state, number)})
		}
	default:
		for _, how := range []string{"ABORT", "FAIL", "ROLLBACK"} {
			all = append(all, TriggerError{how, "RAISE(" + how + ", 'not this one')"})
		}
		all = append(all, TriggerError{"IGNORE", "RAISE(IGNORE)"})
	}
	return all
}

// SampleSize is how many of the errors from [TriggerErrors] make test uses.
const SampleSize = 12

// sampleStates has one SQLSTATE for each kind of failure.
var sampleStates = []string{"P0001", "23514", "40001", "42501", "42P01", "53300", "55P03", "22003", "0A000", "25006", "XX000", "3D000"}

// postgresStates lists the error SQLSTATEs of PostgreSQL 18, except the classes 08 and 57.
const postgresStates = `
	03000 09000 0A000 0B000 0F000 0F001 0L000 0LP01 0P000 0Z000 0Z002 10608 20000 21000
	22000 2202E 22021 22008 22012 22005 2200B 22022 22015 2201E 22014 22016 2201F 2201G 22018 22007 22019 2200D 22025 22P06 22010 22023 22013 2201B 2201W 2201X 2202H 2202G 22009 2200C 2200G 22004 22002 22003 2200H 22026 22001 22011 22027 22024 2200F 22P01 22P02 22P03 22P04 22P05 2200L 2200M 2200N 2200S 2200T 22030 22031 22032 22033 22034 22035 22036 22037 22038 22039 2203A 2203B 2203C 2203D 2203E 2203F 2203G
	23000 23001 23502 23503 23505 23514 23P01 24000 25000 25001 25002 25008 25003 25004 25005 25006 25007 25P01 25P02 25P03 25P04
	26000 27000 28000 28P01 2B000 2BP01 2D000 2F000 2F005 2F002 2F003 2F004 34000 38000 38001 38002 38003 38004 39000 39001 39004 39P01 39P02 39P03 3B000 3B001 3D000 3F000
	40000 40002 40001 40003 40P01
	42000 42601 42501 42846 42803 42P20 42P19 42830 42602 42622 42939 42804 42P18 42P21 42P22 42809 428C9 42703 42883 42P01 42P02 42704 42701 42P03 42P04 42723 42P05 42P06 42P07 42712 42710 42702 42725 42P08 42P09 42P10 42611 42P11 42P12 42P13 42P14 42P15 42P16 42P17
	44000 53000 53100 53200 53300 53400 54000 54001 54011 54023 55000 55006 55P02 55P03 55P04 58000 58030 58P01 58P02 58P03 F0000 F0001
	HV000 HV005 HV002 HV010 HV021 HV024 HV007 HV008 HV004 HV006 HV091 HV00B HV00C HV00D HV090 HV00A HV009 HV014 HV001 HV00P HV00J HV00K HV00Q HV00R HV00L HV00M HV00N
	P0000 P0001 P0002 P0003 P0004 XX000 XX001 XX002`

// mysqlErrors are pairs of an error number and an SQLSTATE that MySQL and MariaDB signal. SQLSTATE
// class 08 is left out, as for PostgreSQL: the driver closes the connection when it sees one.
const mysqlErrors = `
	1644/45000 3819/HY000 1213/40001 1205/HY000 1142/42000 1146/42S02 1040/HY000 1366/HY000 1264/22003 1062/23000 1290/HY000 1451/23000
	4025/23000 1048/23000 1406/22001 1292/22007 1364/HY000 1452/23000 1216/23000 1217/23000 1054/42S22 1064/42000 1044/42000 1045/28000
	1049/42000 1046/3D000 1143/42000 1227/42000 1305/42000 1318/42000 1329/02000 1114/HY000 1021/HY000 1037/HY001 1038/HY001 1041/HY000 1203/42000 1226/42000
	1020/HY000 1030/HY000 1032/HY000 1099/HY000 1100/HY000 1153/HY000 1176/42000 1180/HY000 1184/HY000 1053/HY000 1317/70100 1192/HY000 1223/HY000 1235/42000
	1300/HY000 1365/22012 1390/HY000 1411/HY000 1436/HY000 1442/HY000 1615/HY000 1665/HY000 1690/22003 1792/25006 1836/HY000 3024/HY000 3140/22032 3572/HY000 1927/70100`
