package sqlite

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/settlemq/settle/sqlq/engine"
)

// This file is what SQLite's errors mean, by their result codes, see
// https://www.sqlite.org/rescode.html.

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

	codeTrigger = 1811 // one that raised
)

// code returns the primary result code of an error, 0 if it has none. The
// driver is asked by what it can do, so that Wrap works with others that can.
func code(err error) int { return extended(err) & 0xff }

func extended(err error) int {
	var coded interface{ Code() int }
	if errors.As(err, &coded) {
		return coded.Code()
	}
	return 0
}

// failed finds what a message of SQLite's says has failed.
var failed = regexp.MustCompile(`(CHECK|UNIQUE|NOT NULL|FOREIGN KEY) constraint failed(?:: [^()]+)?`)

// absent finds what is said of a statement that names what is not there, by itself or by a trigger.
var absent = regexp.MustCompile(`no such (table|column|function|module|collation)|has no column`)

// Answer implements engine.Dialect.
func (dialect) Answer(err error) (engine.Answer, string) {
	if err == nil || errors.Is(err, driver.ErrBadConn) || errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return engine.Away, ""
	}
	if extended(err) == 0 && strings.Contains(err.Error(), "sql: ") { // database/sql itself: it is closed, or the transaction is over
		return engine.Away, ""
	}
	reason := fmt.Sprintf("result code %d", extended(err))
	switch what := failed.FindString(err.Error()); {
	case what != "":
		reason = fmt.Sprintf("%s (%s)", strings.TrimSpace(what), reason)
	case extended(err) == codeTrigger:
		reason = fmt.Sprintf("a trigger (%s)", reason)
	case extended(err) == 0: // it is not SQLite's
		return engine.Away, ""
	}
	switch code(err) {
	case codeBusy, codeLocked, codeNoMem, codeReadOnly, codeInterrupt, codeIOErr, codeCorrupt, codeFull, codeCantOpen, codeProtocol, codeSchema, codeNotADB:
		return engine.Away, "" // no trigger can raise these
	case codeAuth:
		return engine.SetUp, reason
	case codeError:
		if absent.MatchString(err.Error()) {
			return engine.SetUp, reason
		}
	}
	return engine.Refused, reason
}

// AboutRow implements [engine.RowErrors]. The generic code is what functions in constraints and
// triggers fail with, for example on malformed JSON.
func (dialect) AboutRow(err error) bool {
	switch code(err) {
	case codeError, codeTooBig, codeConstraint, codeMismatch:
		return true
	}
	return false
}
