package backend

import (
	"errors"

	"github.com/settlemq/settle"
)

// This file words the unknown results of a redrive or deletion, which package deadletter counts apart
// from failures.

// unconfirmedError matches settle.ErrUnconfirmed. It is never permanent, whatever its cause is.
type unconfirmedError struct {
	known string
	cause error
}

func (e *unconfirmedError) Error() string { return e.known + ": " + e.cause.Error() }

func (e *unconfirmedError) Is(target error) bool {
	return target == settle.ErrUnconfirmed || errors.Is(e.cause, target)
}

// UnconfirmedRedrive returns the result of a redrive whose copy or commit was not confirmed.
func UnconfirmedRedrive(cause error) error {
	return &unconfirmedError{"the message may have been redriven, even if it is still a dead letter", cause}
}

// UnconfirmedRemoval returns the result for a dead letter whose removal has failed or was not confirmed.
// redriven reports that its copy was confirmed before.
func UnconfirmedRemoval(redriven bool, cause error) error {
	if redriven {
		return &unconfirmedError{"the message was redriven, but may still be a dead letter", cause}
	}
	return &unconfirmedError{"the dead letter may have been deleted", cause}
}
