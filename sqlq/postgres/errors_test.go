package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// An error of a statement inside a trigger keeps its usual meaning. An error that the trigger
// raises itself is blamed on the row, regardless of its code.
func TestAnswer_ClassifiesTriggerErrors(t *testing.T) {
	t.Parallel()
	const in = "PL/pgSQL function count_jobs() line 3 at "
	for _, c := range []struct {
		code, where, routine string
		want                 schema.Answer
		again                bool
	}{
		{"55P03", "SQL statement \"UPDATE stats SET done = done + 1\"\n" + in + "SQL statement", "", schema.Away, false},
		{"40P01", "SQL statement \"UPDATE stats SET done = done + 1\"\n" + in + "SQL statement", "", schema.Away, true},
		{"42501", "SQL statement \"INSERT INTO audit VALUES (1)\"\n" + in + "SQL statement", "", schema.SetUp, false},
		{"40P01", in + "RAISE", "exec_stmt_raise", schema.Refused, false},
		{"P0004", in + "ASSERT", "exec_stmt_assert", schema.Refused, false},
		// Servers localize the Where field.
		{"40P01", "PL/pgSQL-Funktion count_jobs() Zeile 3 bei RAISE", "exec_stmt_raise", schema.Refused, false},
		{"25006", "app.count_jobs() PL/pgSQL fonksiyonu, 3. satır, RAISE içinde", "exec_stmt_raise", schema.Refused, false},
		{"42501", "在RAISE的第3行的PL/pgSQL函数count_jobs()", "exec_stmt_raise", schema.Refused, false},
		{"55P03", "SQL-Anweisung »UPDATE stats SET done = f(1)«\nPL/pgSQL-Funktion count_jobs() Zeile 3 bei SQL-Anweisung", "", schema.Away, false},
	} {
		err := &pgconn.PgError{Code: c.code, Where: c.where, Routine: c.routine}
		answer, reason := dialect{}.Answer(err)
		assert.Equal(t, c.want, answer, "%s %s", c.code, c.where)
		assert.Contains(t, reason, "count_jobs")
		assert.Equal(t, c.again, dialect{}.Again(err), "%s %s", c.code, c.where)
	}
}

func TestAnswer_FatalErrorsNeverBlameRow(t *testing.T) {
	t.Parallel()
	for code, want := range map[string]schema.Answer{
		"28P01": schema.SetUp, "28000": schema.SetUp, "3D000": schema.SetUp, "42501": schema.SetUp, // a login, a database, CONNECT
		"53300": schema.SetUp, "55000": schema.SetUp, // a connection limit; a database that allows no connections
		"57P01": schema.Away, "57P03": schema.Away, "25P03": schema.Away, "53200": schema.Away, "58000": schema.Away,
		"08P01": schema.Away, "XX000": schema.Away, "22023": schema.Away, // poolers
	} {
		for _, err := range []*pgconn.PgError{
			{Code: code, Severity: "FATAL"}, // PgBouncer
			{Code: code, Severity: "FATAL", SeverityUnlocalized: "FATAL"},
			{Code: code, Severity: "SCHWERWIEGEND", SeverityUnlocalized: "FATAL"},
		} {
			answer, reason := dialect{}.Answer(err)
			assert.Equal(t, want, answer, "%+v", err)
			assert.Empty(t, reason, "%+v", err)
		}
	}
	answer, _ := dialect{}.Answer(&pgconn.PgError{Code: "55000", Severity: "ERROR"})
	assert.Equal(t, schema.Refused, answer, "the same code from a statement blames the row")
}

// The error names the pooler setting to change, and blames no message.
func TestExplain_PoolerWithoutPreparedStatements(t *testing.T) {
	t.Parallel()
	for _, code := range []string{"42P05", "26000"} {
		err := &pgconn.PgError{Code: code, Severity: "ERROR"}
		var config *settle.ConfigError
		require.ErrorAs(t, dialect{}.Explain("postgres", err), &config, code)
		assert.Contains(t, config.Fix, "max_prepared_statements")
		answer, _ := dialect{}.Answer(err)
		assert.NotEqual(t, schema.Refused, answer, code)
	}
}

// SQLSTATE 0A000 is a set-up error, except for an outdated cached plan, which is transient.
func TestAnswer_FeatureNotSupported(t *testing.T) {
	t.Parallel()
	for routine, want := range map[string]schema.Answer{"RevalidateCachedQuery": schema.Away, "RewriteQuery": schema.SetUp, "CheckSelectLocking": schema.SetUp} {
		answer, _ := dialect{}.Answer(&pgconn.PgError{Code: "0A000", Severity: "ERROR", Routine: routine})
		assert.Equal(t, want, answer, routine)
	}
}
