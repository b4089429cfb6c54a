package hook

import (
	"context"
	"errors"
)

// This file marks the contexts of the SQL consumer's calls, so that a driver can treat them
// differently. A driver that ignores the marks still works.
//
// A mark is a context value that names the kind of call.

// ErrReplica reports that a read which needed the primary reached a replica, so its answer is unknown.
var ErrReplica = errors.New("the server is a read-only replica and may lag")

type pollKey struct{}

// SQLPoll marks a call whose statements, such as a query for due rows, must read an index in order even if
// the planner considers the table small.
func SQLPoll(ctx context.Context) context.Context { return context.WithValue(ctx, pollKey{}, true) }

// IsSQLPoll reports whether ctx was marked by [SQLPoll].
func IsSQLPoll(ctx context.Context) bool { return ctx.Value(pollKey{}) != nil }

type onceKey struct{}

// SQLOnce marks a call whose queries are rarely repeated, such as a check at start. Preparing them would
// only add round trips. Their results must be text, numbers or booleans, whose format no setting changes.
func SQLOnce(ctx context.Context) context.Context { return context.WithValue(ctx, onceKey{}, true) }

// IsSQLOnce reports whether ctx was marked by [SQLOnce].
func IsSQLOnce(ctx context.Context) bool { return ctx.Value(onceKey{}) != nil }
