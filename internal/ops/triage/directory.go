package triage

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/ops/action"
	"github.com/settlemq/settle/internal/ops/controlname"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// controlTimeout leaves a caller time to read the queue table if the control table is unavailable.
const controlTimeout = 3 * time.Second

// NewDirectory returns a directory that reads a control table. ctl may be nil.
func NewDirectory(ctl *control.Control) *action.Directory {
	if ctl == nil {
		return new(action.Directory)
	}
	return &action.Directory{Read: func(ctx context.Context) (action.Records, error) { return readRecords(ctx, ctl) }}
}

// readRecords returns what it has read, also after an error. A missing control table records nothing.
func readRecords(ctx context.Context, ctl *control.Control) (r action.Records, err error) {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	var c consumers
	if c.known, err = ctl.Queues(ctx); err == nil {
		c.sources, err = ctl.Sources(ctx)
	}
	if err == nil {
		c.uses, err = action.UsesOf(ctx, ctl)
	}
	if err == nil {
		r.Declared, err = action.DeclaredIn(ctx, ctl)
	}
	if errors.Is(err, control.ErrNoTable) {
		err = nil
	}
	r.UsesIn = c.usesIn
	return r, err
}

// consumers is what a control table has about consumed queues, under their control names.
type consumers struct {
	known   []control.Queue
	sources []control.Source
	uses    []action.Use
}

func (c consumers) usesIn(table sqlq.Browser) map[string]action.Use {
	recorded := make(map[string]action.Use)
	for _, use := range c.uses {
		recorded[use.Queue] = use
	}
	byGroup := make(map[string]action.Use)
	for _, q := range c.known {
		for _, group, more := strings.Cut(q.Name, "/"); more && q.Known; _, group, more = strings.Cut(group, "/") {
			if p := table.WithQueue(group).Place(); p.ControlName() == q.Name || controlname.Stored(c.known, c.sources, p) == q.Name {
				byGroup[group] = recorded[q.Name]
				break
			}
		}
	}
	return byGroup
}
