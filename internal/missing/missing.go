// Package missing marks the publish errors that a deploy or an operator can fix without changing the
// message: a missing queue, topic or permission. They are permanent for the caller of Publish, but the
// outbox relay and the Watermill adapter retry them.
//
// The mark is a wrapper around such an error, which [Is] detects.
package missing

import "errors"

type markedError struct{ error }

func (e markedError) Unwrap() error { return e.error }

// Mark returns err with the mark. Its text and the errors that it matches are unchanged.
func Mark(err error) error { return markedError{err} }

// Is reports whether err, or an error that it wraps, has the mark.
func Is(err error) bool {
	_, ok := errors.AsType[markedError](err)
	return ok
}
