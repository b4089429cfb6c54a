package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is what the server's errors mean, by their SQLSTATE, see
// https://www.postgresql.org/docs/current/errcodes-appendix.html.

// readOnly is the SQLSTATE of a server, or a session, that takes no writes.
const readOnly = "25006"

// cancelled is the SQLSTATE of a statement that was ended on request, or for its time. Its transaction is not committed.
const cancelled = "57014"

// serverError returns the server's response in err, or nil. A caller's transaction may belong to
// another driver than pgx.
func serverError(err error) *pgconn.PgError {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok || err == nil {
		return e
	}
	var (
		pq    interface{ Get(byte) string }   // lib/pq
		bun   interface{ Field(byte) string } // bun's pgdriver
		other interface{ SQLState() string }
		field func(byte) string // by its letter in the protocol
	)
	switch {
	case errors.As(err, &pq) && pq.Get('C') != "":
		field = pq.Get
	case errors.As(err, &bun) && bun.Field('C') != "":
		field = bun.Field
	case errors.As(err, &other) && other.SQLState() != "":
		return &pgconn.PgError{Code: other.SQLState(), Message: err.Error()}
	default:
		return nil
	}
	return &pgconn.PgError{
		Severity: field('S'), Code: field('C'), Message: field('M'), Where: field('W'), Routine: field('R'),
		ColumnName: field('c'), ConstraintName: field('n'),
	}
}

// code returns the SQLSTATE of an error, empty if the server did not answer.
func code(err error) string {
	if e := serverError(err); e != nil {
		return e.Code
	}
	return ""
}

// called finds the name of a function, with its schema if it has one, before its parameters.
var called = regexp.MustCompile(`((?:(?:"[^"]+"|[a-z_][a-z0-9_$]*)\.)?(?:"[^"]+"|[a-z_][a-z0-9_$]*))\(`)

// function returns the innermost function of the user's that an error comes from, empty if there is none, and whether it has raised the error itself, so
// that its code is what the user chose. A statement in it may also fail for a lock, a deadlock or a full disk. The server says where in its own language,
// in which the name of PL/pgSQL and the function's signature are the same.
func function(e *pgconn.PgError) (name string, raised bool) {
	for line := range strings.Lines(e.Where) {
		if in := called.FindStringSubmatch(line); in != nil && strings.Contains(line, "PL/") {
			name = in[1]
			break
		}
	}
	return name, e.Routine == "exec_stmt_raise" || e.Routine == "exec_stmt_assert"
}

// says reports whether the server itself answered with a code; a trigger may say the same of a row.
func says(err error, code string) bool {
	e := serverError(err)
	if e == nil || e.Code != code {
		return false
	}
	_, raised := function(e)
	return !raised
}

// movedOn reports whether a server has become one that takes no writes.
func movedOn(err error) bool { return says(err, readOnly) }

// Again implements engine.Dialect: two transactions that take the same keys in another order wait for each other, and the server ends one.
func (dialect) Again(err error) bool {
	e := serverError(err)
	return says(err, "40P01") || says(err, tooMany) || e != nil && justMade(e)
}

// justMade reports whether somebody else has made the same table or index meanwhile: IF NOT EXISTS looks only once.
func justMade(e *pgconn.PgError) bool {
	switch e.Code {
	case "23505":
		return e.SchemaName == "pg_catalog"
	case "42P07", "42710":
		return e.Where == "" // no function of the user's
	}
	return false
}

// Answer implements engine.Dialect.
func (dialect) Answer(err error) (engine.Answer, string) {
	e := serverError(err)
	if e == nil {
		return engine.Away, ""
	}
	reason := fmt.Sprintf("SQLSTATE %s", e.Code)
	if over(e) {
		a, _ := answerOf(e.Code)
		switch {
		case e.Code == closed:
			a = engine.SetUp
		case a == engine.Refused: // poolers have codes of their own
			a = engine.Away
		}
		return a, ""
	}
	in, raised := function(e)
	switch {
	case strings.Contains(e.Message, notKept):
		return engine.Refused, notKept
	case strings.Contains(e.Message, keptOut):
		return engine.Refused, keptOut
	case e.ConstraintName != "":
		reason = fmt.Sprintf("constraint %q (%s)", e.ConstraintName, reason)
	case e.ColumnName != "":
		reason = fmt.Sprintf("column %q (%s)", e.ColumnName, reason)
	case raised:
		return engine.Refused, fmt.Sprintf("function %s (%s)", in, reason) // whatever code it raises
	case in != "":
		reason = fmt.Sprintf("function %s (%s)", in, reason)
	}
	switch { // the text of these has nothing of a row
	case e.Routine == "ExecWithCheckOptions":
		return engine.Refused, fmt.Sprintf("row level security (%s, %s)", e.Message, reason)
	case e.Code == noRight:
		reason = fmt.Sprintf("a missing privilege (%s, %s)", e.Message, reason)
	}
	a, named := answerOf(e.Code)
	if e.Code == unsupported && e.Routine != "RevalidateCachedQuery" {
		a = engine.SetUp // of a table of another kind, or with a rule
	}
	if !named {
		reason = ""
	}
	return a, reason
}

// AboutRow implements [engine.RowErrors].
func (dialect) AboutRow(err error) bool {
	e := serverError(err)
	if e == nil {
		return false
	}
	switch (e.Code + "  ")[:2] {
	case "22", "23", "27", "44", "54", "P0": // data, constraints, size limits, PL/pgSQL
		return true
	}
	if _, raised := function(e); raised { // a trigger may ask for a retry by its choice of code
		a, _ := answerOf(e.Code)
		return a != engine.Away
	}
	return e.Routine == "ExecWithCheckOptions" // row-level security
}

// over reports whether the connection is over with this answer, or has not come about: no statement was refused.
func over(e *pgconn.PgError) bool {
	switch cmp.Or(e.SeverityUnlocalized, e.Severity) { // PgBouncer sends the second alone
	case "FATAL", "PANIC":
		return true
	}
	return false
}

const (
	noRight     = "42501"
	tooMany     = "53300" // connections, of the server, the database or the user
	unsupported = "0A000" // also a plan that is out of date
	closed      = "55000" // where a connection is refused: the database takes none
	// Prepared statements that another client of a pooler has made, or that were made on another connection of the server.
	alreadyPrepared, neverPrepared = "42P05", "26000"
)

// answerOf is what a code alone tells, and whether it can be about a row.
func answerOf(code string) (a engine.Answer, ofRow bool) {
	switch code {
	case unsupported, "55006", "55P03", readOnly, "25P02", "25P03", "25P04", neverPrepared:
		return engine.Away, true // the first, mostly, and the last: a plan that is out of date is made anew
	case noRight, "42P01", "42703", "42883", "42704", "42P02", "42601":
		return engine.SetUp, true
	case tooMany, alreadyPrepared:
		return engine.SetUp, false
	}
	switch (code + "  ")[:2] {
	case "08", "57": // the connection, or a server that starts or stops
		return engine.Away, false
	case "40", "53", "58", "72", "F0", "XX":
		return engine.Away, true
	case "28", "3D", "3F":
		return engine.SetUp, true
	}
	return engine.Refused, true
}
