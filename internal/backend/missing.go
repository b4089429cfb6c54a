package backend

import "errors"

// This file marks the publish errors that a deploy or an operator can fix without changing the
// message: a missing queue, topic or permission. They are permanent for the caller of Publish, but the
// outbox relay and the Watermill adapter retry them.
//
// The mark is a wrapper around such an error, which [IsMissing] detects.

type missingError struct{ error }

func (e missingError) Unwrap() error { return e.error }

// MarkMissing returns err with the mark. Its text and the errors that it matches are unchanged.
func MarkMissing(err error) error { return missingError{err} }

// IsMissing reports whether err, or an error that it wraps, has the mark.
func IsMissing(err error) bool {
	_, ok := errors.AsType[missingError](err)
	return ok
}
