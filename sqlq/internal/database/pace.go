package database

import (
	"context"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file has the one rule by which bulk work leaves the database to others: each step first rests for
// as long as the earlier steps have taken. On a database with one writer, other processes poll for the
// write lock, so they get it only if it is often free.

const (
	minRest = 10 * time.Millisecond // shorter rests are saved up
	maxRest = time.Second           // a longer step has mostly waited for another writer
)

// Pace keeps a series of steps idle for half of the time. It is safe for concurrent use.
type Pace struct {
	mu     sync.Mutex // guards rested
	rested time.Time  // when the rests will have lasted for as long as the steps
}

// Paced runs one step of a bulk operation. If the database has one writer, all such steps share a [Pace], so
// that a series of small calls rests too. The caller must not be in a transaction.
func Paced(ctx context.Context, db *Database, step func() error) error {
	if !db.OneWriter {
		return step()
	}
	return db.pace.Step(ctx, step)
}

// Step waits for as long as the earlier steps have taken, or until ctx ends, and then runs step.
func (p *Pace) Step(ctx context.Context, step func() error) error {
	if rest := p.owed(); rest >= minRest {
		ctxtime.Sleep(ctx, rest)
	}
	defer p.add(time.Now())
	return step()
}

func (p *Pace) owed() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Until(p.rested)
}

// add records a step that has just ended.
func (p *Pace) add(began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	owed := max(p.rested.Sub(began), 0) + time.Since(began)
	p.rested = time.Now().Add(min(owed, maxRest))
}
