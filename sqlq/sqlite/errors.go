package sqlite

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file classifies errors by their result codes. See https://www.sqlite.org/rescode.html.

const (
	codeError      = 1
	codeBusy       = 5
	codeLocked     = 6
	codeNoMem      = 7
	codeReadOnly   = 8
	codeInterrupt  = 9
	codeIOErr      = 10
	codeCorrupt    = 11
	codeFull       = 13
	codeCantOpen   = 14
	codeProtocol   = 15
	codeSchema     = 17
	codeTooBig     = 18
	codeConstraint = 19
	codeMismatch   = 20
	codeAuth       = 23
	codeNotADB     = 26

	codeTrigger   = 1811 // extended code of RAISE in a trigger
	codeNoTempDir = 6410 // extended code of a statement that found no directory for a temporary file
)

// hintedError is an error that already names its cause and fix.
type hintedError struct {
	hint string
	err  error
}

func (e *hintedError) Error() string { return e.hint + ": " + e.err.Error() }

func (e *hintedError) Unwrap() error { return e.err }

// code returns the primary result code of an error, or 0 if it has none. It relies on a Code method
// instead of a type, so that Wrap also works with other drivers that have the method.
func code(err error) int { return extendedCode(err) & 0xff }

func extendedCode(err error) int {
	var coded interface{ Code() int }
	if errors.As(err, &coded) {
		return coded.Code()
	}
	return 0
}

// failedConstraint matches the constraint in an error message.
var failedConstraint = regexp.MustCompile(`(CHECK|UNIQUE|NOT NULL|FOREIGN KEY) constraint failed(?:: [^()]+)?`)

// missingObject matches the error of a statement or trigger that refers to a missing object.
var missingObject = regexp.MustCompile(`no such (table|column|function|module|collation)|has no column`)

// Answer implements schema.Dialect.
func (dialect) Answer(err error) (schema.Answer, string) {
	if err == nil || errors.Is(err, driver.ErrBadConn) || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return schema.Away, ""
	}
	if extendedCode(err) == 0 && strings.Contains(err.Error(), "sql: ") {
		// The error is from database/sql: the pool or transaction is closed.
		return schema.Away, ""
	}
	reason := fmt.Sprintf("result code %d", extendedCode(err))
	switch constraint := failedConstraint.FindString(err.Error()); {
	case constraint != "":
		reason = fmt.Sprintf("%s (%s)", strings.TrimSpace(constraint), reason)
	case extendedCode(err) == codeTrigger:
		reason = fmt.Sprintf("a trigger (%s)", reason)
	case extendedCode(err) == 0: // not from SQLite
		return schema.Away, ""
	}
	switch code(err) {
	case codeBusy, codeLocked, codeNoMem, codeReadOnly, codeInterrupt, codeIOErr, codeCorrupt, codeFull, codeCantOpen, codeProtocol, codeSchema, codeNotADB:
		return schema.Away, "" // no trigger can raise these
	case codeAuth:
		return schema.SetUp, reason
	case codeError:
		if missingObject.MatchString(err.Error()) {
			return schema.SetUp, reason
		}
	}
	return schema.Refused, reason
}

// AboutRow implements [schema.Dialect]. The generic code is what functions in constraints and
// triggers fail with, for example on malformed JSON.
func (dialect) AboutRow(err error) bool {
	switch code(err) {
	case codeError, codeTooBig, codeConstraint, codeMismatch:
		return true
	}
	return false
}

// ExceededTimeLimit reports whether a statement gave up on a lock, as after the busy timeout.
func (dialect) ExceededTimeLimit(err error) bool { return busy(err) }

// MayBeOutage reports whether err may end without a change to the file or the program.
func (dialect) MayBeOutage(err error) bool {
	switch code(err) {
	case codeCantOpen, codeNotADB, codeCorrupt:
		return false
	case 0: // the errors of another driver may have only SQLite's text
		return outage.IsConnectionFailure(err) || outage.Mentions(err, "database is locked", "table is locked", "disk is full", "disk I/O error")
	}
	return extendedCode(err) != codeNoTempDir
}
