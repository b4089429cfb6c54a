package engine

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"
	"unicode/utf8"
)

// rounds look at tables for all of their queues that have nothing to do: one statement a table each Poll, however many queues there are. A
// queue that has a row which is due, or soon will be, then looks closer by itself.
type rounds struct {
	mu     sync.Mutex // guards what follows; held over that of a round
	tables map[string]*round
}

// round goes round the consumers of one table whose queues one statement can ask for.
type round struct {
	db     *Database
	shared *Shared
	ask    *statement
	stop   context.CancelFunc

	mu        sync.Mutex         // guards what follows
	consumers map[*consumer]bool // and whether they have nothing to do
}

// join has c told while it has nothing to do, until leave. It returns nil if the table cannot be asked for many queues at once.
func (r *rounds) join(c *consumer) *round {
	ask := c.texts.stirring
	if ask == nil || !utf8.ValidString(c.queue.table.GroupValue) { // which JSON would change
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	one := r.tables[ask.sql]
	if one == nil {
		ctx, cancel := context.WithCancel(context.Background())
		one = &round{db: c.queue.db, shared: c.shared, ask: ask, stop: cancel, consumers: make(map[*consumer]bool)}
		if r.tables == nil {
			r.tables = make(map[string]*round)
		}
		r.tables[ask.sql] = one
		go one.run(ctx)
	}
	one.mu.Lock()
	one.consumers[c] = false
	one.mu.Unlock()
	return one
}

func (r *rounds) leave(c *consumer) {
	if c.round == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	c.round.mu.Lock()
	defer c.round.mu.Unlock()
	delete(c.round.consumers, c)
	if len(c.round.consumers) == 0 {
		c.round.stop()
		delete(r.tables, c.round.ask.sql)
	}
}

// set says whether c has nothing to do.
func (r *round) set(c *consumer, idle bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if _, joined := r.consumers[c]; joined { // a Receive may end after Close
		r.consumers[c] = idle
	}
}

// idle returns the consumers that have nothing to do.
func (r *round) idle() (all []*consumer) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c, idle := range r.consumers {
		if idle {
			all = append(all, c)
		}
	}
	return all
}

func (r *round) run(ctx context.Context) {
	ticker := time.NewTicker(r.db.Poll)
	defer ticker.Stop()
	looked, tidied := time.Now(), time.Now()
	missed := r.shared.missed.next()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
			if time.Since(looked) < r.db.rest(r.shared)-r.db.Poll/2 { // a tick may be a little early
				continue
			}
		case <-missed:
			missed = r.shared.missed.next() // from before the look on
		}
		idle, rest := r.idle(), r.db.rest(r.shared)
		stirring := r.stirring(idle, rest, func(group string) string { return group })
		if time.Since(tidied) >= expireAfter*r.db.Poll { // before it looks, a consumer deletes what held its keys
			tidied = time.Now()
			holding := slices.DeleteFunc(slices.Clone(idle), func(c *consumer) bool { return c.texts.expire == nil })
			stirring = append(stirring, r.stirring(holding, 0, HoldGroup)...)
			endUnseen(idle)
		}
		for _, c := range stirring {
			c.sleeper.look()
		}
		looked = time.Now()
	}
}

// stirring returns those consumers that have a row which is due before the next round is over, in the group that of makes of theirs. If the
// table cannot be asked that, or not in time, it returns all: each looks by itself, and hears the reason. If there is no answer, one does.
func (r *round) stirring(idle []*consumer, rest time.Duration, of func(group string) string) (all []*consumer) {
	if len(idle) == 0 {
		return nil
	}
	names := make([]string, len(idle))
	for i, c := range idle {
		names[i] = of(c.queue.table.GroupValue)
	}
	groups, _ := json.Marshal(names) // of text alone: it cannot fail
	// The end of the rounds does not cut it off: that could cost a connection.
	ctx, cancel := context.WithTimeout(context.Background(), pingTimeout)
	defer cancel()
	vs := values{now: time.Now().UnixMicro(), delay: micros(rest + min(rest, time.Second)), groups: string(groups)}
	found, err := r.look(ctx, &vs)
	switch {
	case err != nil && ctx.Err() == nil && !r.db.Answered(err):
		return idle[:1]
	case err != nil:
		return idle
	}
	for _, n := range found {
		at, ok := n.(int64)
		if !ok {
			return idle
		}
		all = append(all, idle[at])
	}
	return all
}

// look asks the table. While others tell of their rows looks are so far apart that a pool would ping before each: the look itself is the ping.
func (r *round) look(ctx context.Context, vs *values) ([]any, error) {
	if r.shared.hears() {
		found, err := r.ask.column(context.WithValue(ctx, repeatedKey{}, true), r.db.DB, vs)
		if err == nil || ctx.Err() != nil {
			return found, err
		}
	}
	return r.ask.column(ctx, r.db.DB, vs)
}

type repeatedKey struct{}

// Repeated reports whether the engine retries the call under ctx if it fails. A [DB] may then skip
// checking the connection first.
func Repeated(ctx context.Context) bool { return ctx.Value(repeatedKey{}) != nil }
