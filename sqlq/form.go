package sqlq

import "time"

// Form selects how a consumer holds a row while its handler runs: [Lease], [AdvisoryLock] or
// [RowLock].
type Form interface{ form() }

// Lease holds a row with a visibility timeout in its LockedUntil column. The claim is committed, so
// no transaction or connection is held while the handler runs. The lease is renewed at half its
// life. After a crash, the row is redelivered when the lease ends. It has then spent an attempt,
// unless [settle.Options].MaxCrashes is set.
type Lease struct {
	// For is the lease duration. The default is 30 s and the minimum 100 ms.
	For time.Duration
}

// AdvisoryLock holds a row with a named database lock, which ends with its connection. Rows with
// the same lock name run one at a time, in no particular order. A crash spends an attempt.
type AdvisoryLock struct {
	// Key is the lock name, with columns in braces, such as "jobs-{id}" or
	// "customer-{customer_id}". It must contain at least one column.
	Key string
}

// RowLock holds a row with the database's row lock, in a transaction that stays open while the
// handler runs. A crash frees the row without spending an attempt, so a message that kills the
// process is redelivered indefinitely. SQLite does not support it.
type RowLock struct{}

func (Lease) form()        {}
func (AdvisoryLock) form() {}
func (RowLock) form()      {}
