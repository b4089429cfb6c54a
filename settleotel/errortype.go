package settleotel

import (
	"context"
	"errors"

	"github.com/settlemq/settle"
)

// errorType classifies an error. The set of names is fixed, to keep the label's cardinality low.
func errorType(err error) string {
	var (
		panicked *settle.PanicError
		refused  *settle.RefusedError
		config   *settle.ConfigError
	)
	switch {
	case errors.As(err, &panicked):
		return "panic"
	case errors.As(err, &refused):
		return "refused"
	case errors.As(err, &config):
		return "config"
	}
	for _, known := range knownErrors {
		if errors.Is(err, known.err) {
			return known.name
		}
	}
	return other
}

var knownErrors = []struct {
	err  error
	name string
}{
	{settle.ErrNoOutcome, "no_outcome"},
	{settle.ErrNoEvent, "no_event"},
	{settle.ErrInterrupted, "interrupted"},
	{settle.ErrTooManyAttempts, "too_many_attempts"},
	{settle.ErrCrashed, "crashed"},
	{settle.ErrExpired, "expired"},
	{settle.ErrTimeout, "timeout"},
	{settle.ErrUnroutable, "unroutable"},
	{settle.ErrBlocked, "blocked"},
	{settle.ErrUnconfirmed, "unconfirmed"},
	{settle.ErrLeaseLost, "lease_lost"},
	{settle.ErrCancelled, "cancelled"},
	{settle.ErrSessionLost, "session_lost"},
	{settle.ErrDraining, "draining"},
	{context.DeadlineExceeded, "timeout"},
	{context.Canceled, "canceled"},
}
