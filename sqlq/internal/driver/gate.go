package driver

import (
	"context"
	"fmt"
)

// Gate serializes the writers of a process, in arrival order, for a database that allows one writer
// at a time. A nil Gate never blocks.
type Gate struct{ slot chan struct{} }

func LockGate(ctx context.Context, g *Gate) error {
	if g == nil {
		return nil
	}
	select {
	case g.slot <- struct{}{}:
		return nil
	default:
	}
	select {
	case g.slot <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("waiting for another writer in this process: %w", context.Cause(ctx))
	}
}

func UnlockGate(g *Gate) {
	if g != nil {
		<-g.slot
	}
}

// NewGate returns an open gate.
func NewGate() *Gate { return &Gate{slot: make(chan struct{}, 1)} }
