package sqlq

import (
	"context"

	"github.com/settlemq/settle"
)

// Receipt reports the result of enqueueing one message.
type Receipt struct {
	// ID is the row id, which [Queue.Get], [Queue.Cancel], [Queue.Reschedule] and
	// [Queue.SetPriority] take. It differs from [settle.Message].ID unless the table's ID column
	// is text.
	//
	// For a duplicate, ID is the id of the row that holds the key. ID is empty if the message
	// failed or no row is known: the key is held by Unique.For, the row has just finished, or a
	// trigger wrote the message to another table.
	ID string
	// Duplicate reports that the message was not inserted, because its unique key or its
	// Message.ID is taken. With Unique.Replace, the message has replaced the content of the row ID.
	Duplicate bool
}

// Enqueuer is a publisher that returns the row id of each message. The queues of the postgres,
// mysql and sqlite packages implement it.
type Enqueuer interface {
	// Enqueue publishes msgs and returns one receipt per message, in the same order, even when it
	// returns an error. Its errors are those of [settle.Publisher].
	Enqueue(ctx context.Context, msgs ...settle.Message) ([]Receipt, error)
}

// HeaderUnreadable is the only header of a message whose Headers column does not hold a JSON
// object. Its value is the text of the column. Such rows are written by other programs; the
// consumer logs an error for each one.
const HeaderUnreadable = "x-settle-unreadable-headers"
