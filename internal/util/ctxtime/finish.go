package ctxtime

import (
	"context"
	"time"
)

// finishGrace is how long Finish lets a step continue.
const finishGrace = 5 * time.Second

// Finish runs one step of a bulk change, unless ctx has ended. If ctx is cancelled meanwhile, the step
// gets a few seconds to finish: a server may commit an abandoned transaction, which nobody would
// count. The deadline of ctx still applies.
func Finish(ctx context.Context, step func(context.Context) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	call, cancel := Outlive(context.WithoutCancel(ctx), ctx, finishGrace)
	defer cancel()
	if deadline, ok := ctx.Deadline(); ok {
		call, cancel = context.WithDeadline(call, deadline)
		defer cancel()
	}
	return step(call)
}
