package job

import "github.com/settlemq/settle/internal/hook"

// This file hides a running job from the handlers of a runtime that the job starts.

var _, _, _ hook.CallKey = executionKey{}, branchKey{}, deliveryKey{}

func (executionKey) BelongsToCall() {}
func (deliveryKey) BelongsToCall()  {}
func (branchKey) BelongsToCall()    {}
