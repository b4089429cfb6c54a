package database

import (
	"context"
	"time"
)

// NumberedRow is the Native value of a table's delivery, as the inbox sees it.
type NumberedRow interface {
	// Fingerprint tells the row from those that have the same number in another table, or after the
	// numbers have restarted. It is stored, so it must not change between releases. ok is false unless
	// Delivery.ID is a number that the database has generated.
	Fingerprint() (sum uint64, ok bool)
	// Age returns an upper bound of the time since the row was inserted, by its database's clock. ok is
	// false if the row has no insert time.
	Age(ctx context.Context) (age time.Duration, ok bool, err error)
}

// Precision returns the largest error that a column may have added to a time, given in microseconds.
func Precision(micros int64) time.Duration {
	unit := time.Microsecond
	for ; micros%10 == 0 && unit < time.Second; micros /= 10 {
		unit *= 10
	}
	return unit
}
