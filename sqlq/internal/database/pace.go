package database

import (
	"context"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/ctxtime"
)

// This file lets other processes write during a bulk operation on a database with one writer. They poll for
// the write lock, so they get it only if it is often free.

const (
	minRest = 10 * time.Millisecond // shorter rests are saved up
	maxRest = time.Second           // a longer step has mostly waited for another writer
)

// pace is shared by the bulk operations of a [Database], so that a series of small calls rests too.
type pace struct {
	mu     sync.Mutex // guards rested
	rested time.Time  // when the lock will have been free for as long as the steps have taken
}

// Paced runs one step of a bulk operation. If the database has one writer, it first waits for as long as
// the earlier steps have taken, or until ctx ends. The caller must not be in a transaction.
func Paced(ctx context.Context, db *Database, step func() error) error {
	if !db.OneWriter {
		return step()
	}
	p := &db.pace
	if rest := p.owed(); rest >= minRest {
		ctxtime.Sleep(ctx, rest)
	}
	defer p.add(time.Now())
	return step()
}

func (p *pace) owed() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Until(p.rested)
}

// add records a step that has just ended.
func (p *pace) add(began time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	owed := max(p.rested.Sub(began), 0) + time.Since(began)
	p.rested = time.Now().Add(min(owed, maxRest))
}
