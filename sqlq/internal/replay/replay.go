// Package replay lets the queues of one table share the results of their start-up queries. The first
// queue records them, and sends each only once. The others run the same checks, and send only the queries
// that differ, such as those about their own name. Errors are never shared.
package replay

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
)

// maxAge is how long further calls may join a recording, even if calls keep overlapping.
const maxAge = 5 * time.Second

// Group shares results between overlapping calls. The zero value is ready for concurrent use.
type Group struct {
	mu         sync.Mutex // guards recordings and their users
	recordings map[any]*recording
}

type recording struct {
	began   time.Time
	users   int
	done    chan struct{}  // closed when the first call has returned
	results map[string]any // by query; read-only after done
}

// role is the value in the context of a call.
type role struct {
	*recording
	records bool
	missed  *bool // nil unless queries must not be sent; see [Only]
}

type roleKey struct{}

// Do calls check, which must not use its context concurrently or after it returns. If a call with the
// same key is in progress, Do waits for the first such call, and check reuses its results unless it failed.
func (g *Group) Do(ctx context.Context, key any, check func(context.Context) error) error {
	r := g.join(key)
	defer g.leave(key, r.recording)
	if r.records {
		defer close(r.done)
		err := check(context.WithValue(ctx, roleKey{}, r))
		if err != nil {
			clear(r.results)
		}
		return err
	}
	select {
	case <-r.done:
		return check(context.WithValue(ctx, roleKey{}, r))
	case <-ctx.Done():
		return check(ctx) // for an error that names the queue
	}
}

func (g *Group) join(key any) role {
	g.mu.Lock()
	defer g.mu.Unlock()
	if r := g.recordings[key]; r != nil && time.Since(r.began) < maxAge {
		r.users++
		return role{recording: r}
	}
	if g.recordings == nil {
		g.recordings = make(map[any]*recording)
	}
	r := &recording{began: time.Now(), users: 1, done: make(chan struct{}), results: make(map[string]any)}
	g.recordings[key] = r
	return role{recording: r, records: true}
}

func (g *Group) leave(key any, r *recording) {
	g.mu.Lock()
	defer g.mu.Unlock()
	r.users--
	if r.users == 0 && g.recordings[key] == r {
		delete(g.recordings, key)
	}
}

// errNotRecorded is the result of a query that [Only] does not send.
var errNotRecorded = errors.New("the query has no shared result")

// Only calls check if ctx reuses the results of another call of Do, and fails each query that has none.
// It reports whether those results sufficed. If not, the caller must run the check again.
func Only(ctx context.Context, check func(context.Context) error) (sufficed bool, err error) {
	r, ok := ctx.Value(roleKey{}).(role)
	if !ok || r.records {
		return false, nil
	}
	r.missed = new(bool)
	err = check(context.WithValue(ctx, roleKey{}, r))
	return !*r.missed, err
}

// send calls run for a query that has no recorded result.
func send[T any](r role, run func() (T, error)) (none T, _ error) {
	if r.missed != nil {
		*r.missed = true
		return none, errNotRecorded
	}
	return run()
}

// Value returns the recorded result of a query, or else that of run. The caller must not change it.
func Value[T any](ctx context.Context, query string, args []any, run func() (T, error)) (T, error) {
	r, ok := ctx.Value(roleKey{}).(role)
	if !ok {
		return run()
	}
	key := keyOf(query, args)
	if known, ok := r.results[key].(T); ok {
		return known, nil
	}
	result, err := send(r, run)
	if err == nil && r.records {
		r.results[key] = result
	}
	return result, err
}

// Check is like [Value] for a query that has no result.
func Check(ctx context.Context, query string, run func() error) error {
	_, err := Value(ctx, query, nil, func() (struct{}, error) { return struct{}{}, run() })
	return err
}

func keyOf(query string, args []any) string { return fmt.Sprintf("%q %#v", query, args) }
