package deadletter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/search"
)

// ErrNotFound reports that no dead letter has the requested ID. It may have been redriven or deleted.
var ErrNotFound = errors.New("deadletter: dead letter not found")

const (
	defaultPage = 100
	maxRefusals = 100  // kept in a Result
	maxUnknowns = 1000 // likewise; more than any backend has in flight
)

// List returns a page of dead letters and the value of Query.After for the next page, which is empty
// after the last page. It changes nothing. If query.After no longer exists, the error may be
// [ErrNotFound]; start again from the first page.
//
// The page holds whole bodies unless query.Preview is set. RabbitMQ and Pulsar deliver only the
// oldest first, so each page reads the queue from its head, and Query.Newest reads all of it.
//
// To count dead letters without reading them, use [settle.Subscription.Depth].
func List(ctx context.Context, q Queue, query Query) (letters []*Letter, next string, err error) {
	if query.Limit < 0 {
		return nil, "", fmt.Errorf("%s: limit %d is negative; use zero for the default", q.Name(), query.Limit)
	}
	size := cmp.Or(query.Limit, defaultPage)
	query.Limit = size + 1 // one more shows whether there is another page
	err = q.Walk(ctx, query, func(l *Letter) Action {
		letters = append(letters, l)
		return ActionKeep
	})
	if query.Newest && errors.Is(err, errors.ErrUnsupported) {
		letters, err = lastBefore(ctx, q, query)
	}
	if err != nil {
		return nil, "", err
	}
	if len(letters) > size {
		letters = letters[:size]
		next = letters[size-1].ID
	}
	return letters, next, nil
}

// lastBefore returns the newest letters of a broker that shows the oldest first: the last ones before query.After.
func lastBefore(ctx context.Context, q Queue, query Query) ([]*Letter, error) {
	all := Query{Filter: query.Filter, Preview: query.Preview}
	found := query.After == ""
	var last []*Letter
	err := q.Walk(ctx, all, func(l *Letter) Action {
		if query.After != "" && l.ID == query.After {
			found = true
			return ActionStop
		}
		if len(last) == query.Limit {
			copy(last, last[1:])
			last = last[:len(last)-1]
		}
		last = append(last, l)
		return ActionKeep
	})
	if err == nil && !found {
		err = notFound(q, query.After)
	}
	slices.Reverse(last)
	return last, err
}

// Get returns the dead letter with the given Letter.ID, including its whole body, or [ErrNotFound].
// To override a check, call [List] with Filter.IDs instead.
func Get(ctx context.Context, q Queue, id string) (*Letter, error) {
	var found *Letter
	err := q.Walk(ctx, Query{Filter: Filter{IDs: []string{id}}, Limit: 1}, func(l *Letter) Action {
		found = l
		return ActionKeep
	})
	if err == nil && found == nil {
		err = notFound(q, id)
	}
	return found, err
}

func notFound(q Queue, id string) error {
	return fmt.Errorf("%s: letter %q: %w", q.Name(), id, ErrNotFound)
}

// Options configures [Redrive] and [Delete].
type Options struct {
	// To redrives to this destination, in the form of settle.Message.To, instead of each dead letter's
	// origin. Delete ignores it.
	To string
	// DryRun changes nothing, and counts in Result.Done the dead letters that would be changed. It does
	// not find out whether the destination would accept them, but it fails with [ErrMayLoseData] if
	// the redrive of any of them would.
	DryRun bool
	// Preview, if positive, lets tables read only this many bytes of each body for Filter.Only. Without
	// Filter.Only, tables do not read the bodies.
	Preview int
	// Progress, if set, is called after each dead letter is counted. It must return quickly.
	Progress func(Result)
}

// maxBatches limits Result.Batches.
const maxBatches = 100

// Result counts the outcome of [Redrive] or [Delete].
type Result struct {
	Done     int       // dead letters redriven or deleted
	Expired  int       // expired messages that a redrive has left in the queue
	Refused  int       // dead letters that failed and remain in the queue
	Refusals []Refusal // the first 100 failures

	// Unknown counts the dead letters whose redrive or deletion the server did not confirm, as when the
	// connection is lost. Such a message may have been redriven and still be a dead letter, so that another
	// redrive runs it twice. Unknowns has the first 1,000; each error says what is known.
	Unknown  int
	Unknowns []Refusal

	// Batches has the first 100 distinct values of Letter.Batch among Done. A batch that has finished does not notice
	// the redrive of a member.
	Batches []string

	// Readable is how many of the deleted dead letters other clients can still read from the server, and
	// ReadableReason says why. Only Kafka, which cannot erase a single record, leaves any.
	Readable       int
	ReadableReason string
}

// Refusal is the failure to redrive or delete one dead letter, or to confirm that.
type Refusal struct {
	ID  string // its Letter.ID
	Err error
}

// Redrive requeues the dead letters that match f and are present when the call begins. A dead
// letter that cannot be sent remains in the queue and is counted in the result; the others continue.
//
// An expired message ([Letter].Expired) does not return to its original queue, where it would run. It
// remains, and is counted in Result.Expired. To run it all the same, set Filter.Cause to "expired".
//
// An error means that the call ended early, or that Result.Unknown is not zero. The result is still
// accurate, and another call continues with the rest. After a crash or an unknown result, a few messages
// may then arrive twice. If ctx is cancelled, a table gives its current transaction 5 s to finish, so
// that it is counted.
func Redrive(ctx context.Context, q Queue, f Filter, o Options) (Result, error) {
	query := Query{Filter: f}
	destination := func(l *Letter) string { return cmp.Or(o.To, l.To) }
	var risk error
	if o.DryRun {
		query.OnRisk = func(_ *Letter, err error) { risk = cmp.Or(risk, err) }
	} else {
		query.Destination = destination
	}
	r, err := change(ctx, q, query, o, func(l *Letter) Action {
		if f.Cause == "" && !f.AllowExpired && wouldRunExpired(l, o.To) {
			return ActionKeep
		}
		l.To = destination(l)
		return ActionRedrive
	})
	return r, cmp.Or(err, risk)
}

// wouldRunExpired reports whether a redrive to the given destination returns l to the queue where it expired.
func wouldRunExpired(l *Letter, to string) bool { return l.Expired && (to == "" || to == l.To) }

// Delete permanently deletes the dead letters that match f and are present when the call begins. It
// reports failures as [Redrive] does. On Kafka some records can stay readable; see [Result].Readable.
func Delete(ctx context.Context, q Queue, f Filter, o Options) (Result, error) {
	query := Query{Filter: f}
	var readable int
	var reason string
	if !o.DryRun {
		query.OnReadable = func(n int, why string) { readable, reason = n, why }
	}
	r, err := change(ctx, q, query, o, func(*Letter) Action { return ActionDelete })
	r.Readable, r.ReadableReason = readable, reason
	return r, err
}

// change applies the actions of visit, which keeps only expired messages.
func change(ctx context.Context, q Queue, query Query, o Options, visit func(*Letter) Action) (r Result, err error) {
	if query.IDs != nil && len(query.IDs) == 0 {
		return r, nil
	}
	query.Limit = len(query.IDs)
	switch {
	case query.readsBody():
		query.Preview = 0
	case query.Only == nil:
		query.Preview = 1 // nothing reads the body
	default:
		query.Preview = o.Preview
	}
	if err := checkChange(ctx, q, query); err != nil {
		return r, err
	}
	query.Done = func(l *Letter, err error) {
		switch {
		case err == nil:
			r.Done++
			if l.Batch != "" && len(r.Batches) < maxBatches && !slices.Contains(r.Batches, l.Batch) {
				r.Batches = append(r.Batches, l.Batch)
			}
		case errors.Is(err, settle.ErrUnconfirmed):
			r.Unknown++
			if len(r.Unknowns) < maxUnknowns {
				r.Unknowns = append(r.Unknowns, Refusal{ID: l.ID, Err: err})
			}
		default:
			r.Refused++
			if len(r.Refusals) < maxRefusals {
				r.Refusals = append(r.Refusals, Refusal{ID: l.ID, Err: err})
			}
		}
		if o.Progress != nil {
			o.Progress(r)
		}
	}
	err = q.Walk(ctx, query, func(l *Letter) Action {
		action := visit(l)
		switch {
		case action == ActionKeep:
			r.Expired++
			if o.Progress != nil {
				o.Progress(r)
			}
		case o.DryRun:
			query.Tell(l, predict(q, l, action))
			return ActionKeep
		}
		return action
	})
	if err == nil && r.Unknown > 0 {
		err = fmt.Errorf("%s: letter %q: %w", q.Name(), r.Unknowns[0].ID, r.Unknowns[0].Err)
	}
	return r, err
}

// checkChange rejects a filter that may select other dead letters than the caller means. Only a row number
// can equal an unrelated Message.ID, so no other ID makes it read the queue.
func checkChange(ctx context.Context, q Queue, query Query) error {
	if err := search.CheckVerbatim(query.Argument); err != nil {
		return fmt.Errorf("%s: invalid Filter.Argument: %w", q.Name(), err)
	}
	if query.IDs != nil || !search.IsRowNumber(query.ID) {
		return nil
	}
	var selected []string
	err := q.Walk(ctx, Query{Filter: query.Filter, Preview: query.Preview}, func(l *Letter) Action {
		selected = append(selected, l.ID)
		return ActionKeep
	})
	if err == nil && search.IsAmbiguous(query.ID, selected) {
		return fmt.Errorf("%s: nothing was changed: %q is the ID of one dead letter and the message ID of another; select by the listed ID or by the message ID", q.Name(), query.ID)
	}
	return err
}

// predict returns the result of an action, as far as a dry run can know it.
func predict(q Queue, l *Letter, action Action) error {
	// An outbox is the source of its own dead letters, and its records may omit the destination.
	ownSource := l.Source != "" && strings.HasPrefix(q.Name(), l.Source+":")
	if action == ActionRedrive && l.To == "" && !ownSource {
		return errors.New("deadletter: original queue unknown; name a destination")
	}
	return nil
}
