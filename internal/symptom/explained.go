package symptom

import "errors"

// This file lets a service say in words why it fails. Unlike its error, those words quote no data, so the web UI
// shows them to every user.

type explainedError struct {
	error
	text string
}

func (e *explainedError) Unwrap() error { return e.error }

// Explain attaches sentences for a person to the error that a service reports.
func Explain(text string, err error) error { return &explainedError{err, text} }

// FailureText returns the text of the problem of a service that reports err.
func FailureText(err error) string {
	if e, ok := errors.AsType[*explainedError](err); ok {
		return e.text
	}
	return "The service keeps failing."
}
