package consume

// This file finds the bad rows when the database rejects a batch.

// maxAlike is the number of consecutive rows that must fail, with errors that may concern the whole
// database, before the database is blamed.
const maxAlike = 32

// Apart runs an operation on n rows. If the database rejects it, Apart bisects the rows until only
// the rejected ones fail. try must apply the operation to all rows in [from, to) or to none. Apart
// returns the result for each row.
func (db *Database) Apart(n int, try func(from, to int) error) []error {
	if err := try(0, n); err != nil {
		return db.bisect(n, err, try)
	}
	return make([]error, n)
}

// bisect applies an operation to n rows in ever smaller parts until the rejected rows are isolated.
// whole is the error for all rows together, and try runs the operation on a range. It returns each
// row's result, and stops once the database does not respond.
func (db *Database) bisect(n int, whole error, try func(from, to int) error) []error {
	errs := make([]error, n)
	var gone error // the error for all remaining rows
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
			split(middle, to, err) // the bad row is in this half
		} else {
			part(middle, to)
		}
	}
	split(0, n, whole)
	return errs
}
