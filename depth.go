package settle

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// Depth is the backlog of a source. A field is nil if the server does not report it.
type Depth struct {
	Ready   *int           // messages that could be delivered now
	Delayed *int           // messages that are not due yet
	InWork  *int           // in-flight messages, in any process
	Dead    *int           // dead letters; nil without a dead-letter queue
	Age     *time.Duration // how long the next ready message has been due; 0 if there is none

	// Unsettled is the sum of ready, delayed and in-flight messages. It is set only if the server
	// does not report them separately.
	Unsettled *int
}

// DepthSource is a [Source] that can report its backlog.
type DepthSource interface {
	Source
	// Depth queries the server, at a cost that does not grow with the backlog. deadLetter is
	// Options.DeadLetter and may be empty. Depth must be safe for concurrent use, with or without
	// an open session.
	Depth(ctx context.Context, deadLetter string) (Depth, error)
}

// Depth queries the server for the backlog of the subscription's source. The error is
// [errors.ErrUnsupported] if the source cannot report it.
func (sub *Subscription) Depth(ctx context.Context) (Depth, error) {
	source, ok := sub.source.(DepthSource)
	if !ok {
		return Depth{}, fmt.Errorf("%s: the source does not report its depth: %w", sub.name, errors.ErrUnsupported)
	}
	return source.Depth(ctx, sub.options.DeadLetter)
}

// Source returns the source that was passed to Handle.
func (sub *Subscription) Source() Source { return sub.source }

// DeadLetter returns the name of the dead-letter queue from Options. Package deadletter lists its
// messages.
func (sub *Subscription) DeadLetter() string { return sub.options.DeadLetter }
