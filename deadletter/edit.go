package deadletter

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
)

// Editor is implemented by a [Queue] whose Walk honours Query.Body.
type Editor interface {
	// CanEdit reports whether Walk honours Query.Body.
	CanEdit() bool
}

// CanEdit reports whether [RedriveEdited] supports q. Queue tables, the brokers and settlemem
// do. The outbox does not.
func CanEdit(q Queue) bool {
	e, ok := q.(Editor)
	return ok && e.CanEdit()
}

// Edit describes the message that [RedriveEdited] redrives.
type Edit struct {
	// Body replaces the whole body. It must have the message's ContentType and ContentEncoding.
	Body []byte
	// To is the destination, in the form of settle.Message.To. The default is the origin.
	To string
	// Until, if set, is like Filter.Until. It keeps an edit from a message that has been redriven and
	// has failed again since it was read.
	Until time.Time
	// AllowLive is like Filter.AllowLive.
	AllowLive bool
	// AllowLoss is like Filter.AllowLoss.
	AllowLoss bool
}

// RedriveEdited redrives the dead letter with the given Letter.ID with a new body. The message keeps
// its ID, type, key and headers, and restarts at attempt 1.
//
// A queue table edits and redrives in one transaction. A broker removes the dead letter after the
// edited copy is confirmed. If the copy is rejected, the dead letter keeps its original body.
//
// The error matches [ErrNotFound] if there is no such dead letter, [errors.ErrUnsupported] if
// [CanEdit] is false, and [settle.ErrExpired] if the message would return to the queue where it expired.
// It matches [settle.ErrUnconfirmed] if the edited message may have been redriven.
func RedriveEdited(ctx context.Context, q Queue, id string, e Edit) error {
	if !CanEdit(q) {
		return fmt.Errorf("%s: editing dead letters is not supported here; publish a corrected message and delete the dead letter: %w", q.Name(), errors.ErrUnsupported)
	}
	result := notFound(q, id)
	query := Query{
		Filter: Filter{IDs: []string{id}, Until: e.Until, AllowLive: e.AllowLive, AllowLoss: e.AllowLoss}, Limit: 1, Preview: 1,
		Body: append([]byte{}, e.Body...), // not nil, even if it is empty
		Done: func(_ *Letter, err error) { result = err },
	}
	err := q.Walk(ctx, query, func(l *Letter) Action {
		if wouldRunExpired(l, e.To) {
			result = fmt.Errorf("%s: letter %q: %w; publish the corrected body as a new message", q.Name(), id, settle.ErrExpired)
			return ActionKeep
		}
		l.To = cmp.Or(e.To, l.To)
		return ActionRedrive
	})
	if err != nil && result != nil && !errors.Is(result, settle.ErrUnconfirmed) {
		return err
	}
	return result
}
