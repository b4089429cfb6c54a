package engine

import (
	"fmt"
	"sync"
)

// Room is the connection budget of a pool: its size and the connections reserved for deliveries. It
// is safe for concurrent use.
type Room struct {
	// Most returns the size of the pool, or 0 if it is unlimited.
	Most func() int

	mu    sync.Mutex // guards taken
	taken int
}

// spare is how many connections there must be beside those of deliveries: for looking at
// the table, and for a handler's own queries.
const spare = 2

// most is Most; 0 if r is nil.
func (r *Room) most() int {
	if r == nil {
		return 0
	}
	return r.Most()
}

// Reserve reserves n connections and returns a function that releases them. It returns a
// [*settle.ConfigError] if fewer than two would remain for polls and handlers' queries. In that
// error, what describes the need and fix lists alternatives to a larger pool.
func (r *Room) Reserve(source, setting, what, fix string, n int) (release func() error, err error) {
	most := r.most()
	if most == 0 {
		return func() error { return nil }, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if need := r.taken + n + spare; need > most {
		others := ""
		if r.taken > 0 {
			others = fmt.Sprintf(" in addition to %d for other queues", r.taken)
		}
		return nil, refuse(source, setting, fmt.Sprintf("%s%s, but the pool size is %d", what, others, most),
			fmt.Sprintf("raise the pool size to %d connections or more%s", need, fix))
	}
	r.taken += n
	return sync.OnceValue(func() error {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.taken -= n
		return nil
	}), nil
}
