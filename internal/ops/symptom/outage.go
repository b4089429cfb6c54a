package symptom

import "errors"

// This file lets a service report that a server is unavailable. That is a warning from its start, as it is for a
// consumer. Other failures of a service are listed only once they have lasted.

type outageError struct {
	error
	text string
}

func (e *outageError) Unwrap() error { return e.error }

// Outage marks the error that a service reports as an outage. text has sentences for a person. They must quote
// no data, because the web UI shows them to every user.
func Outage(text string, err error) error { return &outageError{err, text} }

// OutageText returns the text of the [Outage] in err, or "" if there is none.
func OutageText(err error) string {
	if e, ok := errors.AsType[*outageError](err); ok {
		return e.text
	}
	return ""
}
