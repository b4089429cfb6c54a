package sqlq

// Statements replaces the queue's built-in SQL, operation by operation. An empty field keeps the
// built-in SQL. The statements of one settlement run in order, in one transaction.
//
// Statements use named parameters:
//
//	:id          the row id
//	:attempt     the Attempt column while the delivery is in flight: Delivery.Attempt + 1,
//	             or Delivery.Attempt under a RowLock
//	:token       the LockedUntil value of this claim
//	:next_token  the LockedUntil value that a renewal writes
//	:now         the process's clock, in microseconds since 1970
//	:delay       the delay of a retry, in microseconds
//	:lease       the lease duration, in microseconds
//	:limit       the maximum number of rows to claim
//	:group       GroupValue
//	:dead        Options.DeadLetter, without "table:"
//	:cause       the text of the cause, or NULL
//
// The first statement of a settlement is its fence: it must change the row only while this claim
// holds it. It must therefore use :id, and :attempt and :token if the table and form have them. If
// it changes no row, nothing is settled. The lease then counts as lost, or the settlement as
// rejected if the row is still claimed.
//
// Custom statements settle one row at a time. A snooze never runs Retry or RetryAfter, so a custom
// Claim must respect the RetryAfter column. If the table has no way to delay a row, a snooze waits in
// the process, and other processes may take the row earlier unless it is leased.
type Statements struct {
	// Claim leases up to :limit rows. It requires the [Lease] form. It returns these columns in
	// order, omitting roles that the table lacks: ID, Payload, Attempt (after the claim),
	// LockedUntil, RetryAfter, Priority, Headers, Key, CreatedAt and ExpiresAt. RetryAfter,
	// CreatedAt and ExpiresAt are microseconds since 1970, or NULL.
	//
	// Claim may omit both CreatedAt and ExpiresAt, in which case Delivery.Published is zero, and
	// each claim is followed by a query for the expiry. After the full list it may return the Snoozes
	// column, under that column's name; otherwise Delivery.Snoozes is 0. Any other result fails at
	// start, when Claim runs once with a :limit of 0 and is rolled back.
	//
	// The consumer can skip a row that the database rejects only if Claim respects RetryAfter and
	// LockedUntil, and the row is among the first 64.
	Claim string
	// Renew extends a lease by replacing :token with :next_token. It requires the [Lease] form.
	Renew string

	// Ack finishes a message that succeeded.
	Ack []string
	// Drop discards a message.
	Drop []string
	// Retry makes the row available again immediately.
	Retry []string
	// RetryAfter makes the row available again after :delay. If it is set and the table has no
	// RetryAfter column, a snoozed message waits in memory and is then released.
	RetryAfter []string
	// DeadLetter moves the row to :dead. It should set the RetryAfter column to the current time,
	// which is reported as the time of dead-lettering.
	DeadLetter []string
	// Release undoes the claim, including the attempt that it counted. A snooze runs these
	// statements too, and then sets the RetryAfter and Snoozes columns.
	Release []string
}
