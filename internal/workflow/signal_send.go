package workflow

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/sqlq"
)

// This file sends signals. The delivery repeats its checks under the job's lock; these only let a sender find out.

// MaxUnread is about the most unread messages that a job can have in one mailbox. Concurrent senders can exceed it.
const MaxUnread = 10_000

// ErrMailboxFull is job.ErrMailboxFull.
var ErrMailboxFull = fmt.Errorf("the job has %d unread messages in this mailbox; send again once it has read some", MaxUnread)

// Table is a queue of a queue table, or the result of its In method.
type Table interface {
	sqlq.Enqueuer
	Table() sqlq.Table
	Get(ctx context.Context, id string) (sqlq.Info, error)
}

// getCommitted is like table.Get, but also finds a row that is newer than the snapshot of a transaction on InnoDB.
func getCommitted(ctx context.Context, table Table, id string) (sqlq.Info, error) {
	if tx, ok := table.(interface {
		GetCommitted(ctx context.Context, id string) (sqlq.Info, error)
	}); ok {
		return tx.GetCommitted(ctx, id)
	}
	return table.Get(ctx, id)
}

// Sender sends signals to a table.
type Sender struct {
	To settle.Publisher
	// Unique skips the repetitions of a mailbox's message. Its key applies to one job.
	Unique settle.Unique
	// Receiver is the sender's own definition, if it has one.
	Receiver *Receiver
}

// Send enqueues a signal, unless its target was already sent an equal one with that name and round.
func (from Sender) Send(ctx context.Context, s Signal) error {
	if err := s.Check(); err != nil {
		return err
	}
	table, ok := from.To.(Table)
	rows := StepRowsOf(from.To)
	if !ok || rows == nil || table.Table().Steps == "" || table.Table().Group == "" {
		return settle.Permanent(fmt.Errorf("%w: a signal is sent through the app's table, not through an outbox or a broker; "+
			"pass a queue of the app, or the result of its In method", errors.ErrUnsupported))
	}
	target, err := getCommitted(ctx, table, s.Job)
	if errors.Is(err, sqlq.ErrNotFound) {
		return fmt.Errorf("%w; pass the job's row id, from Enqueue on the table, Find or job.RowID, once the job has committed; "+
			"the id from an outbox, job.ID and Delivery.ID are not row ids", err)
	} else if err != nil {
		return err
	}
	// The steps of a newer release count as empty here. A process of that release decides at the delivery.
	log, err := steplog.Parse(target.Steps)
	if err != nil && !errors.Is(err, steplog.ErrNewerFormat) {
		return settle.Permanent(err)
	}
	known, err := s.LookUp(ctx, rows, target.ID, log)
	if err != nil {
		return err
	}
	s.Job = target.ID
	if len(log.Entries) == 0 && log.Rows.Count == 0 {
		s.Arguments = digestOfArguments(target)
	}
	switch isNew, err := s.IsNewTo(known, !target.Processed.IsZero() && target.Final != sqlq.FinalCancelled); {
	case s.Mailbox:
		return from.sendMessage(ctx, table, rows, s, err)
	case !isNew:
		return err
	}
	return from.sendOnce(ctx, table, target, s)
}

// sendMessage sends a message to a mailbox. refusal is why its job receives no further one, or nil.
func (from Sender) sendMessage(ctx context.Context, table Table, rows StepRows, s Signal, refusal error) error {
	m := s.message()
	if m.Unique = from.Unique; m.Unique.Key != "" {
		m.Unique.Key = s.Job + " " + m.Unique.Key
	}
	if refusal == nil {
		isFull, err := rows.HasUnread(ctx, s.Job, s.Name, MaxUnread)
		if err != nil {
			return err
		}
		if isFull {
			refusal = settle.Permanent(ErrMailboxFull)
		}
	}
	// The retry of an accepted message is a duplicate, even if that message has ended the job or filled the mailbox.
	if refusal != nil {
		if m.Unique.Key == "" {
			return refusal
		}
		if isRetry, err := rows.HoldsKey(ctx, s.Name, m.Unique.Key); !isRetry {
			return cmp.Or(err, refusal)
		}
	}
	_, err := table.Enqueue(ctx, m)
	return err
}

// sendOnce sends a signal that its job has not received. The unique key finds an unread one, so that the first value to
// commit wins.
func (from Sender) sendOnce(ctx context.Context, table Table, target sqlq.Info, s Signal) error {
	m := s.message()
	m.Unique.Key = fmt.Sprintf("%s %x", s.Job, s.Round) // in hexadecimal, because a collation may ignore case
	receipts, err := table.Enqueue(ctx, m)
	if err != nil || !receipts[0].Duplicate {
		return err
	}
	holder, err := getCommitted(ctx, table, receipts[0].ID)
	if err != nil && !errors.Is(err, sqlq.ErrNotFound) {
		return err
	}
	first := SignalOf(s.Name, holder.Message)
	if err == nil && from.Receiver != nil {
		first, err = from.Receiver.Read(first)
	}
	first.Inserted = holder.Published
	isReplaced, _ := first.WasReplaced(target.Published, func() (sqlq.Info, error) { return target, nil })
	switch {
	// The other signal is gone, cannot be read in the transaction, or is about to become a dead letter. This one then
	// gets a row of its own, and its delivery compares it with whatever the job receives.
	case err != nil, isReplaced:
		_, err = table.Enqueue(ctx, s.message())
		return err
	case steplog.DigestOf(first.Value) != steplog.DigestOf(s.Value):
		return settle.Permanent(steplog.ErrConflict)
	}
	return nil
}

// message is the inverse of [SignalOf].
func (s Signal) message() settle.Message {
	m := settle.Message{To: SignalQueue(s.Name), Type: s.Name, Key: s.Job, Body: s.Value, ContentType: "application/json", Headers: settle.Headers{}}
	if s.Round != "" {
		m.Headers[RoundHeader] = s.Round
	}
	if s.Strict {
		m.Headers[StrictHeader] = "true"
	}
	if s.Arguments != "" {
		m.Headers[ArgumentsHeader] = s.Arguments
	}
	return m
}
