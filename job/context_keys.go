package job

import "github.com/settlemq/settle/internal/hook"

// This file hides a running job from the handlers of a runtime that the job starts.

var _, _, _ hook.CallKey = executionKey{}, runningStepKey{}, deliveryKey{}

func (executionKey) BelongsToCall()   {}
func (deliveryKey) BelongsToCall()    {}
func (runningStepKey) BelongsToCall() {}
