package engine

import (
	"errors"

	"github.com/settlemq/settle"
)

// This file finds the rows at fault if a database does not take what is asked of several. What a
// user's trigger raises for one row may have any code, so that what becomes of its neighbours says more than the code.

// Answered reports whether err is the database's response to a statement, and so may concern one of
// its rows whatever the error code. It is false for a lost connection and for a server that is
// starting or stopping.
func (db *Database) Answered(err error) bool {
	if settle.IsRefused(err) {
		return true
	}
	_, reason := db.answer(err)
	return reason != "" && !unknown(err) && !errors.Is(err, errOver)
}

// answer is [Dialect.Answer], also for what was ended because it waited.
func (db *Database) answer(err error) (Answer, string) {
	if errors.Is(err, ErrWaited) {
		return Away, "a lock held by another session, or a slow trigger"
	}
	return db.Dialect.Answer(err)
}

// maxAlike is how many rows are tried one after the other while none goes and all answers may be about
// the whole database: then they are.
const maxAlike = 32

// Apart runs an operation on n rows. If the database rejects it, Apart bisects the rows until only
// the rejected ones fail. try must apply the operation to all rows in [from, to) or to none. Apart
// returns the result for each row.
func (db *Database) Apart(n int, try func(from, to int) error) []error {
	if err := try(0, n); err != nil {
		return db.apart(n, err, try)
	}
	return make([]error, n)
}

// apart does something with n rows in ever smaller parts, until those that are refused are alone. whole is
// what all of them together ended with; try does it for the rows from one number up to another. It returns how
// it ended for each row. Nothing more is tried once there is no answer.
func (db *Database) apart(n int, whole error, try func(from, to int) error) []error {
	errs := make([]error, n)
	var gone error // what all that is left ends with
	alike := 0
	var split func(from, to int, err error)
	part := func(from, to int) bool {
		err := gone
		if err == nil {
			err = try(from, to)
		}
		if err == nil {
			alike = -n
			return true
		}
		split(from, to, err)
		return false
	}
	split = func(from, to int, err error) {
		if gone == nil && !db.Answered(err) {
			gone = err
		}
		if to-from == 1 || gone != nil {
			for i := from; i < to; i++ {
				errs[i] = err
			}
			if alike++; alike >= maxAlike && !db.Refuses(err) {
				gone = err
			}
			return
		}
		middle := (from + to) / 2
		if part(from, middle) && to-middle > 1 {
			split(middle, to, err) // it is one of these
		} else {
			part(middle, to)
		}
	}
	split(0, n, whole)
	return errs
}
