package postgres

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file classifies the server's errors by SQLSTATE. See
// https://www.postgresql.org/docs/current/errcodes-appendix.html.

// codeReadOnly is the SQLSTATE of a write on a read-only server or session.
const codeReadOnly = "25006"

// codeQueryCanceled is the SQLSTATE of a statement that was cancelled or timed out. Its transaction
// has not committed.
const codeQueryCanceled = "57014"

// serverError returns the server's response in err, or nil. A caller's transaction may belong to
// another driver than pgx.
func serverError(err error) *pgconn.PgError {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok || err == nil {
		return withStandardCode(e)
	}
	var (
		pq    interface{ Get(byte) string }   // lib/pq
		bun   interface{ Field(byte) string } // bun's pgdriver
		other interface{ SQLState() string }
		field func(byte) string // returns an error field by its protocol code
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
	return withStandardCode(&pgconn.PgError{
		Severity: field('S'), Code: field('C'), Message: field('M'), Where: field('W'), Routine: field('R'),
		SchemaName: field('s'), ColumnName: field('c'), ConstraintName: field('n'),
	})
}

// withStandardCode gives the connection limit of Supabase's pooler the server's code for it. e may be nil.
func withStandardCode(e *pgconn.PgError) *pgconn.PgError {
	if e == nil || e.Code != codeInternal || !isFatal(e) || !strings.Contains(e.Message, "EMAXCONN") {
		return e
	}
	standard := *e
	standard.Code = codeTooManyConns
	return &standard
}

// sqlState returns the SQLSTATE of err, or "" if err is not a response from the server.
func sqlState(err error) string {
	if e := serverError(err); e != nil {
		return e.Code
	}
	return ""
}

// functionCall matches a function signature and captures the name, with its schema if any.
var functionCall = regexp.MustCompile(`((?:(?:"[^"]+"|[a-z_][a-z0-9_$]*)\.)?(?:"[^"]+"|[a-z_][a-z0-9_$]*))\(`)

// failedFunction returns the innermost user-defined function in the context of e, or "". raised is
// true for RAISE and ASSERT, where the user chose the SQLSTATE. It is false if a statement in the
// function failed, for example on a lock, a deadlock or a full disk.
//
// The context is localized, so only the language name and the signature can be matched.
func failedFunction(e *pgconn.PgError) (name string, raised bool) {
	for line := range strings.Lines(e.Where) {
		if in := functionCall.FindStringSubmatch(line); in != nil && strings.Contains(line, "PL/") {
			name = in[1]
			break
		}
	}
	return name, e.Routine == "exec_stmt_raise" || e.Routine == "exec_stmt_assert"
}

// hasCode reports whether err has the given SQLSTATE. It ignores errors that a trigger raised with
// that code, because those are about a row.
func hasCode(err error, code string) bool {
	e := serverError(err)
	if e == nil || e.Code != code {
		return false
	}
	_, raised := failedFunction(e)
	return !raised
}

// isReadOnly reports whether err comes from a read-only server or session, as after a failover.
func isReadOnly(err error) bool { return hasCode(err, codeReadOnly) }

// Again implements schema.Dialect. A deadlock (40P01) occurs when two transactions insert the same
// unique keys in different orders.
func (dialect) Again(err error) bool {
	e := serverError(err)
	return hasCode(err, "40P01") || hasCode(err, codeTooManyConns) || e != nil && createdConcurrently(e)
}

// createdConcurrently reports whether another session created the same table or index after IF NOT
// EXISTS had checked for it.
func createdConcurrently(e *pgconn.PgError) bool {
	switch e.Code {
	case codeDuplicateKey:
		return e.SchemaName == "pg_catalog"
	case "42P07", "42710":
		return e.Where == "" // not raised inside a user's function
	}
	return false
}

// Answer implements schema.Dialect.
func (dialect) Answer(err error) (schema.Answer, string) {
	e := serverError(err)
	if e == nil {
		return schema.Away, ""
	}
	reason := fmt.Sprintf("SQLSTATE %s", e.Code)
	if isFatal(e) {
		a, _ := classifyCode(e.Code)
		switch {
		case e.Code == codeWrongState:
			a = schema.SetUp
		case a == schema.Refused: // poolers use nonstandard codes
			a = schema.Away
		}
		return a, ""
	}
	in, raised := failedFunction(e)
	switch {
	case strings.Contains(e.Message, deadLetterSuppressed):
		return schema.Refused, deadLetterSuppressed
	case strings.Contains(e.Message, insertSuppressed):
		return schema.Refused, insertSuppressed
	case e.ConstraintName != "":
		reason = fmt.Sprintf("constraint %q (%s)", e.ConstraintName, reason)
	case e.ColumnName != "":
		reason = fmt.Sprintf("column %q (%s)", e.ColumnName, reason)
	case raised:
		return schema.Refused, fmt.Sprintf("function %s (%s)", in, reason) // regardless of the code
	case in != "":
		reason = fmt.Sprintf("function %s (%s)", in, reason)
	}
	switch { // these messages contain no row data
	case e.Routine == "ExecWithCheckOptions":
		return schema.Refused, fmt.Sprintf("row level security (%s, %s)", e.Message, reason)
	case e.Code == codeNoPrivilege:
		reason = fmt.Sprintf("a missing privilege (%s, %s)", e.Message, reason)
	}
	a, named := classifyCode(e.Code)
	if e.Code == codeUnsupported && e.Routine != "RevalidateCachedQuery" {
		a = schema.SetUp // the table is of an unsupported kind, or has a rule
	}
	if !named {
		reason = ""
	}
	return a, reason
}

// AboutRow implements [schema.Dialect].
func (dialect) AboutRow(err error) bool {
	e := serverError(err)
	if e == nil || hasCode(err, codeSequenceLimit) {
		return false
	}
	switch (e.Code + "  ")[:2] {
	case "22", "23", "27", "44", "54", "P0": // data, constraints, size limits, PL/pgSQL
		return true
	}
	if _, raised := failedFunction(e); raised { // a trigger may ask for a retry by its choice of code
		a, _ := classifyCode(e.Code)
		return a != schema.Away
	}
	return e.Routine == "ExecWithCheckOptions" // row-level security
}

// isFatal reports whether e ends or rejects the connection, rather than one statement.
func isFatal(e *pgconn.PgError) bool {
	switch cmp.Or(e.SeverityUnlocalized, e.Severity) { // PgBouncer sends only Severity
	case "FATAL", "PANIC":
		return true
	}
	return false
}

const (
	codeSequenceLimit = "2200H"
	codeDuplicateKey  = "23505"
	codeNoPrivilege   = "42501"
	codeTooManyConns  = "53300" // the limit of the server, database or user
	codeInternal      = "XX000"
	codeUnsupported   = "0A000" // also reported for an outdated cached plan
	codeWrongState    = "55000" // on connect: the database does not allow connections
	// Behind a pooler, a statement may have been prepared by another client, or on another server
	// connection.
	codeAlreadyPrepared, codeNotPrepared = "42P05", "26000"
)

// classifyCode classifies an error by its SQLSTATE alone, and reports whether a row can cause it.
func classifyCode(code string) (a schema.Answer, ofRow bool) {
	switch code {
	case codeUnsupported, "55006", "55P03", codeReadOnly, "25P02", "25P03", "25P04", codeNotPrepared:
		// codeNotPrepared, and usually codeUnsupported, mean an outdated plan that a retry replaces.
		return schema.Away, true
	case codeNoPrivilege, "42P01", "42703", "42883", "42704", "42P02", "42601":
		return schema.SetUp, true
	case codeTooManyConns, codeAlreadyPrepared:
		return schema.SetUp, false
	}
	switch (code + "  ")[:2] {
	case "08", "57": // a connection failure, or a server that is starting or stopping
		return schema.Away, false
	case "40", "53", "58", "72", "F0", "XX":
		return schema.Away, true
	case "28", "3D", "3F":
		return schema.SetUp, true
	}
	return schema.Refused, true
}
