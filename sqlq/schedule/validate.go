package schedule

import (
	"fmt"
	"strings"
	"time"
)

// This file validates schedules without a database.

// FieldError reports an invalid field of a schedule. Its text names no table, and can be shown in a form.
type FieldError struct {
	Field  string // the name of the field, such as "When"
	Reason string // what is wrong
	Fix    string // how to correct it; empty if Reason includes that
	Err    error  // the underlying error, or nil
}

func (e *FieldError) Error() string {
	return strings.TrimSuffix(fmt.Sprintf("invalid %s: %s; %s", e.Field, e.Reason, e.Fix), "; ")
}

// Unwrap returns Err.
func (e *FieldError) Unwrap() error { return e.Err }

func invalidField(field, reason, fix string) error {
	return &FieldError{Field: field, Reason: reason, Fix: fix}
}

// ValidateWhen returns a [*FieldError] if [Store.Put] would reject w for a new schedule. It needs no database.
// An entry in code also accepts the zone Local and a custom When.
func ValidateWhen(w When) error {
	if _, err := storedTimesOf(w); err != nil {
		return err
	}
	return checkStep(w)
}

// validateWhen returns the [*FieldError] of a [Cron] or [Every] that has no instants.
func validateWhen(w When) error {
	switch w := w.(type) {
	case *cronWhen:
		return w.err
	case every:
		if time.Duration(w) < time.Second {
			return invalidField("When", fmt.Sprintf("the interval %v is shorter than a second", time.Duration(w)), "use one second or more")
		}
	}
	return nil
}

// checkStep returns the [*FieldError] of a cron step above its field's size. Such an expression still has
// instants, because a table can contain it.
func checkStep(w When) error {
	if c, ok := w.(*cronWhen); ok {
		return c.stepErr
	}
	return nil
}
