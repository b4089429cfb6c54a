package job

import "github.com/settlemq/settle/internal/runctx"

// This file hides a running job from the handlers of a runtime that the job starts.

var _, _, _ runctx.CallKey = executionKey{}, runningStepKey{}, deliveryKey{}

func (executionKey) BelongsToCall()   {}
func (deliveryKey) BelongsToCall()    {}
func (runningStepKey) BelongsToCall() {}
