package backlog

import (
	"context"
	"sync"
)

// Series is the state of a caller that reads many queues periodically. The zero value is ready for use.
type Series struct{ kept sync.Map }

// Round is one pass over the queues of a [Series]. A source may answer with anything that it has
// read during the same round, so one query can serve several queues.
type Round struct {
	// Kept holds what sources remember from one round to the next, under keys of their own types.
	Kept *sync.Map
}

// Next starts a round.
func (s *Series) Next() *Round { return &Round{Kept: &s.kept} }

type roundKey struct{}

// WithRound returns a context whose calls of Depth belong to r.
func WithRound(ctx context.Context, r *Round) context.Context {
	return context.WithValue(ctx, roundKey{}, r)
}

// RoundOf returns the round that a call of Depth belongs to, or nil.
func RoundOf(ctx context.Context) *Round {
	r, _ := ctx.Value(roundKey{}).(*Round)
	return r
}
