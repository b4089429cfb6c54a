package settle

import (
	"context"
	"fmt"
	"reflect"

	"github.com/settlemq/settle/internal/format/jsonvalue"
)

// Handler processes one delivery and returns its outcome. Up to Options.Workers calls run
// concurrently.
//
// The context is cancelled when Options.Timeout passes, when the delivery's lease, permit or
// session is lost, when the drain deadline passes, and when the handler returns. context.Cause
// returns the reason. A handler that ignores its context keeps its worker busy, and its outcome
// still applies unless the delivery was lost or released.
//
// A panic or runtime.Goexit in a handler is a failed attempt with a [*PanicError] as its cause. The
// message is retried after the delay of Options.Backoff, or of its job type's backoff.
type Handler func(ctx context.Context, d *Delivery) Outcome

// BatchHandler processes several deliveries and returns one outcome for each, at the same index.
// All deliveries are retried if the handler panics, returns a different number of outcomes, or
// reorders the batch; sort a copy instead. The context is cancelled as for a [Handler], and also
// when the lease of any delivery is lost.
type BatchHandler func(ctx context.Context, batch []*Delivery) []Outcome

// MaxDecompressedSize is the largest body, in bytes, that [JSON] decompresses. A message whose
// decompressed body is larger is dead-lettered.
const MaxDecompressedSize = jsonvalue.MaxDecompressedSize

// JSON returns a Handler that decodes the body into a T and calls handle. Unknown fields are
// ignored. A byte order mark is accepted, and gzip and deflate bodies are decompressed up to
// [MaxDecompressedSize]. A body that cannot be decoded is dead-lettered, because a retry cannot
// succeed. The cause names the field, its type and the offset, and quotes no value.
//
// JSON panics with a [*ConfigError] if a field of T has a tag that encoding/json cannot apply.
func JSON[T any](handle func(ctx context.Context, v T, d *Delivery) Outcome) Handler {
	if handle == nil {
		return nil
	}
	if err := jsonvalue.CheckTags(reflect.TypeFor[T]()); err != nil {
		panic(&ConfigError{Source: "settle.JSON", Setting: "T", Reason: "the type cannot be decoded", Fix: "correct the tag", Err: err})
	}
	return func(ctx context.Context, d *Delivery) Outcome {
		var v T
		if err := jsonvalue.Unmarshal(d.Body, d.ContentEncoding, &v); err != nil {
			return DeadLetter(fmt.Errorf("settle: cannot decode the body as JSON into %T: %w", v, err))
		}
		return handle(ctx, v, d)
	}
}

// FromError returns a Handler that calls handle and converts its error with [Backoff.Outcome]. If
// backoff is zero and Options.Backoff is set, a failure is a [Retry], which waits for Options.Backoff.
func FromError(handle func(ctx context.Context, d *Delivery) error, backoff Backoff) Handler {
	if handle == nil {
		return nil
	}
	return func(ctx context.Context, d *Delivery) Outcome {
		err := handle(ctx, d)
		o := backoff.Outcome(d.countedAttempt(), err)
		if o.kind == outcomeRetryAfter && backoff == zeroBackoff && d.Backoff() != zeroBackoff {
			return Retry(o.Cause()) // unlike RetryAfter, it keeps the message's position in a FIFO queue
		}
		return o
	}
}
