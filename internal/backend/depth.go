package backend

import (
	"context"

	"github.com/settlemq/settle"
)

// This file asks a source for figures that cost more than a plain call of Depth, or that
// [settle.Depth] has no field for.

// DepthDetails holds the figures that [settle.Depth] has no field for. Nil means unknown.
type DepthDetails struct {
	Consumers *int // connected to the broker, whether or not they report to a control table
	Retrying  *int // the part of Depth.Delayed that has failed before
	Missing   bool // the broker has no such queue, topic or subscription; also set with an error

	// UnknownGroup reports that a Kafka group has neither offsets nor members on the topics. The backlog is
	// then that of a new group.
	UnknownGroup bool
	// DeadHeld reports that Depth.Dead is nil only because a listing or a redrive holds the dead letters.
	DeadHeld bool

	// Risks checks the broker's settings for the queue. It makes further requests.
	Risks func(context.Context) ([]Risk, error)
}

// UnknownGroup returns the error for [DepthDetails].UnknownGroup.
func UnknownGroup(source string) error {
	return &settle.ConfigError{
		Source: source, Reason: "unknown consumer group: it has no offsets or members, so it is mistyped, new or expired",
		Fix: "check the name, or start a consumer",
	}
}

// Risk is a setting on the broker that can lose or strand messages.
type Risk struct {
	Name string // such as `policy "ttl"`
	Text string // begins with Name, and has the effect and the fix
}

// DetailSource is a source that has details.
type DetailSource interface {
	// DetailedDepth is like Depth, but also returns the details. Kafka and Pulsar add Age, and Kafka
	// divides Unsettled into Delayed and Ready, which includes the records in flight.
	DetailedDepth(ctx context.Context, deadLetter string) (settle.Depth, DepthDetails, error)
}

// ReadDepth calls DetailedDepth of source or of the source that it wraps, or else Depth.
func ReadDepth(ctx context.Context, source settle.DepthSource, deadLetter string) (settle.Depth, DepthDetails, error) {
	for inner := settle.Source(source); ; {
		switch s := inner.(type) {
		case DetailSource:
			return s.DetailedDepth(ctx, deadLetter)
		case interface{ Unwrap() settle.Source }:
			inner = s.Unwrap()
		default:
			depth, err := source.Depth(ctx, deadLetter)
			return depth, DepthDetails{}, err
		}
	}
}
