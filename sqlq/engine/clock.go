package engine

import (
	"context"
	"time"
)

// This file ends claims that take long: most likely one of their rows has to wait for a lock on something else, such as what a
// trigger writes to, and others could go without it. It is the server that ends them, and its answer is waited for: one that is slow to commit
// has claimed the rows all the same, and they must not be left to nobody.

const (
	claimTime = 3 * time.Second        // of a claim of what is due
	partTime  = 500 * time.Millisecond // of one that looks for the row at fault
	waitTime  = 3 * time.Second        // of such a search, once it has found one

	cancelPatience = 2 * time.Second // for the server to be asked
)

type clockKey struct{}

// timed has the server end what takes longer than most under the context.
func timed(ctx context.Context, most time.Duration) context.Context {
	return context.WithValue(ctx, clockKey{}, most)
}

// Connected starts the time limit of the call under ctx, now that it has a connection, and
// registers that connection's [Conn.Cancel]. Call over when the call ends. A [DB] uses it in Batch,
// so that waiting for the pool does not count as waiting for a row lock.
func Connected(ctx context.Context, cancel func(context.Context)) (over func()) {
	most, ok := ctx.Value(clockKey{}).(time.Duration)
	if !ok {
		return func() {}
	}
	asked := make(chan struct{})
	timer := time.AfterFunc(most, func() {
		defer close(asked)
		ctx, stop := context.WithTimeout(context.WithoutCancel(ctx), cancelPatience)
		defer stop()
		cancel(ctx)
	})
	return func() {
		if !timer.Stop() {
			<-asked // it must not end what comes next on the connection
		}
	}
}
