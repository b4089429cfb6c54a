// Package backlog asks a source for figures that cost more than a plain call of Depth, or that
// [settle.Depth] has no field for. The request travels in the context, so it passes through wrappers.
package backlog

import (
	"context"

	"github.com/settlemq/settle"
)

// Details holds the figures that [settle.Depth] has no field for. Nil means unknown.
type Details struct {
	Consumers *int // connected to the broker, whether or not they report to a control table
	Retrying  *int // the part of Depth.Delayed that has failed before
	Missing   bool // the broker has no such queue, topic or subscription; also set with an error

	// Risks checks the broker's settings for the queue. It makes further requests.
	Risks func(context.Context) ([]Risk, error)
}

// Risk is a setting on the broker that can lose or strand messages.
type Risk struct {
	Name string // such as `policy "ttl"`
	Text string // begins with Name, and has the effect and the fix
}

type key struct{}

// Read is like source.Depth, but also returns the details. Kafka and Pulsar add Age, and Kafka
// divides Unsettled into Delayed and Ready, which includes the records in flight.
func Read(ctx context.Context, source settle.DepthSource, deadLetter string) (settle.Depth, Details, error) {
	var details Details
	depth, err := source.Depth(context.WithValue(ctx, key{}, &details), deadLetter)
	return depth, details, err
}

// Requested returns the details that Depth should fill in before it returns, or nil.
func Requested(ctx context.Context) *Details {
	details, _ := ctx.Value(key{}).(*Details)
	return details
}
