package schedule

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/util/outage"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file records where an entry's jobs go, for the processes that know the entry only from the table. Each pair
// of name and target has a target row, and the newest of a name counts. The rows never affect what is published.

const (
	// targetPrefix begins the id of a target row. It cannot collide with an entry's start row, because no
	// result of escape begins with `\i`.
	targetPrefix = startPrefix + `\in `
	maxTarget    = maxName - len(targetPrefix) - digestLength - len(" ")
	// targetRefresh is the least time between the writes of a target row, while processes have different targets.
	targetRefresh = maxPollInterval / 2
)

var targetTask = outage.Task{Name: "recording the targets of schedules", Effect: "other processes cannot show their queues and jobs"}

// targetRows returns the beginning of the ids of a name's target rows.
func targetRows(name string) string { return targetPrefix + digest(escape(name)) + " " }

// recordTarget makes the entry's target row the newest of its name.
func (r *runner) recordTarget(ctx context.Context, p *entryState, rows map[string]stamp, now time.Time) error {
	ctx, cancel := database.Line(r.table.DB).Limit(ctx, r.lockTimeout)
	defer cancel()
	if err := r.findTarget(ctx, p); p.target == "" {
		return err
	}
	prefix := targetRows(p.Name)
	id := prefix + p.target
	row, exists := rows[id]
	if !exists {
		if err := r.insertRow(ctx, &entryState{id: id}, now); !isOvertaken(err) {
			return err
		}
		return nil
	}
	if newestFirst(rows, prefix)[0] == id || now.Sub(row.orZero()) < targetRefresh {
		return nil
	}
	ctx, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, 0)
	defer end()
	return database.TransactLimited(ctx, r.table.DB, r.table.DB.DB, func(ex driver.Execer) error {
		_, err := r.set(ctx, ex, id, row, now) // another replica may have done so
		return err
	})
}

// findTarget sets the entry's target, if it is not known yet.
func (r *runner) findTarget(ctx context.Context, p *entryState) error {
	if p.target != "" {
		return nil
	}
	return panics.Call(fmt.Sprintf("schedule: the To of entry %q", p.Name), func() (err error) {
		p.target, err = r.describeTarget(ctx, p.To)
		return err
	})
}

// describeTarget returns a target's table and queue, as in "public.jobs/emails". The result is empty
// for a custom target and for a broker.
func (r *runner) describeTarget(ctx context.Context, to Target) (string, error) {
	located, ok := to.(interface{ Place() settle.Place })
	if _, onBroker := to.(backend.JobSource); !ok || onBroker {
		return "", nil
	}
	return r.describePlace(ctx, located.Place())
}

// describePlace is like describeTarget for a queue table or an outbox.
func (r *runner) describePlace(ctx context.Context, place settle.Place) (string, error) {
	home, err := r.table.DB.SchemaOf(ctx, r.table.DB.DB, place.Schema, tableOf(place.Queue))
	if err != nil || home == "" { // the table may be created later
		return "", err
	}
	target := escape(home + "." + place.Queue)
	return target[:min(len(target), maxTarget)], nil
}

// tableOf returns a target without its queue.
func tableOf(target string) string {
	table, _, _ := strings.Cut(target, "/")
	return table
}
