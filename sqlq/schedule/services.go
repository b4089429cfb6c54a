package schedule

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/internal/symptom"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file gives each service its own rows for an entry name that several services use in one table.
//
// Two versions in a deploy have something in common: the entry's target or job type, or a queue that they
// consume. Two services have none of that. A claim row stores those traits for a name, together with the
// suffix under which its service stores the name. The first service has no suffix, like earlier releases.

const (
	// claimPrefix begins the id of a claim row. Earlier releases treat the row as a start row.
	claimPrefix = startPrefix + `\claim `
	// claimsVersion is the row that each insert of claims advances, so that two services cannot both be first.
	claimsVersion = startPrefix + `\claims`

	suffixMark  = "@" // alone, it stands for no suffix in a claim row
	traitLength = 10
	// maxShared is the most traits of a process in one claim. They are those that sort first, which rarely change.
	maxShared = 12
)

var claimTask = outage.Task{Name: "claiming the names of schedules", Effect: "services that use the same name take each other's runs", Once: true}

// claim is what one process has stored about an entry name.
type claim struct {
	suffix string
	traits []string // the entry's target is the first
}

func claimRows(name string) string { return claimPrefix + digest(escape(name)) + " " }

// claimsOfSuffix returns the beginning of the ids of one service's claims.
func claimsOfSuffix(name, suffix string) string {
	return claimRows(name) + cmp.Or(suffix, suffixMark) + " "
}

func (x rowIndex) claims(name string) (all []claim) {
	for _, id := range slices.Sorted(maps.Keys(x.under(claimRows(name)))) {
		if fields := strings.Fields(strings.TrimPrefix(id, claimRows(name))); len(fields) > 1 {
			all = append(all, claim{strings.TrimSuffix(fields[0], suffixMark), fields[1:]})
		}
	}
	return all
}

// claimsOfStored is like claimsOfSuffix for a name as the table has it.
func claimsOfStored(name string) string {
	if at := len(name) - traitLength - len(suffixMark); at > 0 && strings.HasPrefix(name[at:], suffixMark) {
		return claimsOfSuffix(name[:at], name[at:])
	}
	return claimsOfSuffix(name, "")
}

func queueTrait(name string) string { return digest("queue " + name)[:traitLength] }

func typeTrait(name string) string { return digest("type " + name)[:traitLength] }

// targetTrait identifies an entry's queue. Several services can share an outbox, and custom targets cannot be
// compared, so for both it includes the destination of the messages.
func (r *runner) targetTrait(p *entryState) string {
	var name string
	if located, ok := p.To.(interface{ Place() settle.Place }); ok {
		name = located.Place().ControlName()
	}
	if to := r.sampleOf(p).destination; to != "" && !isQueueTable(p.To) {
		name += " to " + to
	}
	return queueTrait(name)
}

func isQueueTable(to Target) bool {
	_, ok := to.(sqlq.Queue)
	return ok
}

// givenName returns the entry's name without the suffix of its service.
func (p *entryState) givenName() string { return strings.TrimSuffix(p.Name, p.suffix) }

// under returns the entry with a service's suffix. It has none if the ids of its rows would be too long.
func (e Entry) under(suffix string) (Entry, string) {
	if max(len(idOf(&e)), len(startID(&e)))+len(suffix) > maxName {
		return e, ""
	}
	e.Name += suffix
	return e, suffix
}

// adoptSuffixes gives each entry the suffix of the service that has claimed its name and target. The entries
// must not have been polled yet. An entry keeps a suffix that it has.
func (r *runner) adoptSuffixes(entries []*entryState, rows rowIndex) {
	for _, p := range entries {
		claims := rows.claims(p.Name)
		if p.suffix != "" || !slices.ContainsFunc(claims, func(c claim) bool { return c.suffix != "" }) {
			continue
		}
		if !r.polling && !isQueueTable(p.To) {
			_ = p.check(r.samples) // for its destination; Run reports an invalid entry
		}
		target := r.targetTrait(p)
		if i := slices.IndexFunc(claims, func(c claim) bool { return c.traits[0] == target }); i >= 0 {
			p.Entry, p.suffix = p.under(claims[i].suffix)
			p.id = idOf(&p.Entry)
		}
	}
}

// claimant is a process that claims the names of some entries.
type claimant struct {
	*runner
	known   map[string]bool // the traits of its queues and of all its job types
	shared  []string        // the traits that each of its claims has
	workers func() []control.Worker
}

// claimNames claims the names of the entries that have not been polled yet, and returns the rows after that.
func (r *runner) claimNames(ctx context.Context, entries []*entryState, rows rowIndex, now time.Time) (rowIndex, error) {
	fresh := slices.DeleteFunc(slices.Clone(entries), func(p *entryState) bool { return !p.startedAt.IsZero() })
	if len(fresh) == 0 {
		return rows, nil
	}
	c := r.newClaimant(ctx, fresh)
	ctx, end := database.Admit(ctx, r.table.DB, admission.Poll, r.table.Name, callTimeout)
	defer end()
	for again := true; again; {
		var added [][]any
		for _, p := range fresh {
			added = append(added, c.rowsFor(ctx, p, rows, now)...)
		}
		if len(added) == 0 {
			break
		}
		err := r.insertClaims(ctx, rows.all[claimsVersion], added)
		switch again = isOvertaken(err); {
		case again:
		case err != nil && r.mayPass(err):
			return rows, r.table.Explain(claimTask.Name, err)
		default:
			r.claimCheck.Record(ctx, r.Logger, claimTask, err)
		}
		all, err := r.allRowsOn(ctx, database.Primary(r.table.DB))
		if err != nil {
			return rows, r.table.Explain("reading the table", err)
		}
		rows = indexRows(all)
	}
	r.adoptSuffixes(fresh, rows)
	for _, p := range fresh {
		p.startedAt = now
		if p.suffix != "" {
			r.Logger.InfoContext(ctx, "schedule: name shared with another service", "entry", p.givenName(), "stored_as", p.Name)
		}
	}
	return rows, nil
}

func (r *runner) newClaimant(ctx context.Context, entries []*entryState) *claimant {
	c := &claimant{runner: r, known: make(map[string]bool)}
	rt, ok := symptom.Runtime(ctx).(*settle.Runtime)
	if !ok {
		rt = new(settle.Runtime)
	}
	c.workers = sync.OnceValue(func() []control.Worker {
		var fleet control.Fleet
		if ctl, ok := rt.Control.(*control.Control); ok {
			call, cancel := context.WithTimeout(ctx, r.lockTimeout)
			defer cancel()
			fleet, _ = ctl.Fleet(call, control.FleetOptions{}) // without reports, nothing shows another service
		}
		return fleet.Workers
	})
	var entryTypes []string
	for _, p := range entries {
		if jobType := r.sampleOf(p).jobType; jobType != "" {
			entryTypes = append(entryTypes, typeTrait(jobType))
		}
	}
	for _, sub := range rt.Subscriptions() {
		c.shared = append(c.shared, queueTrait(control.NameOf(sub.Source())))
		_, types := sub.AttemptLimits()
		for name := range types {
			c.known[typeTrait(name)] = true
		}
	}
	for _, trait := range slices.Concat(c.shared, entryTypes) {
		c.known[trait] = true
	}
	if c.shared == nil { // a process that only enqueues is known by its other entries
		c.shared = entryTypes
	}
	c.shared = slices.Compact(slices.Sorted(slices.Values(c.shared)))
	c.shared = c.shared[:min(len(c.shared), maxShared)]
	return c
}

// rowsFor returns the rows that claim an entry's name, or none if they exist. An entry without a job type claims
// nothing, because a version with another queue looks the same.
func (c *claimant) rowsFor(ctx context.Context, p *entryState, rows rowIndex, now time.Time) [][]any {
	jobType := c.sampleOf(p).jobType
	if jobType == "" {
		return nil
	}
	traits := slices.Concat([]string{c.targetTrait(p), typeTrait(jobType)}, c.shared)
	claims := rows.claims(p.Name)
	related := func(other claim) bool {
		return slices.ContainsFunc(other.traits, func(trait string) bool { return trait == traits[0] || c.known[trait] })
	}
	own := slices.IndexFunc(claims, func(other claim) bool { return other.traits[0] == traits[0] })
	if own < 0 {
		own = slices.IndexFunc(claims, related)
	}
	var suffix string
	var added [][]any
	switch {
	case own >= 0:
		suffix = claims[own].suffix
	case slices.ContainsFunc(claims, func(other claim) bool { return other.suffix == "" }) || c.usedByEarlierRelease(ctx, p, rows, related):
		var separate Entry
		separate, suffix = p.under(suffixMark + traits[0])
		// It continues from the name's rows, in case it replaces all of the first service.
		for from, to := range map[string]string{p.id: idOf(&separate), pauseRow(p.id): pauseRow(idOf(&separate))} {
			if rows.all[from] != "" && rows.all[to] == "" {
				added = append(added, []any{to, string(rows.all[from])})
			}
		}
		if rows.all[passedRow(separate.Name)] == "" && rows.all[lastRow(separate.Name)] == "" {
			added = append(added, markRows(separate.Name, now)...)
		}
	}
	id := claimsOfSuffix(p.Name, suffix) + strings.Join(traits, " ")
	if rows.all[id] != "" {
		return nil
	}
	return append(added, []any{id, formatTime(now)})
}

// usedByEarlierRelease reports whether another service runs the entry's name without claiming it. Its target row
// names its queue, and the reports of its workers have its traits.
func (c *claimant) usedByEarlierRelease(ctx context.Context, p *entryState, rows rowIndex, related func(claim) bool) (used bool) {
	targets := slices.Collect(maps.Keys(rows.under(targetRows(p.Name))))
	if len(targets) == 0 || c.findTarget(ctx, p) != nil || slices.Contains(targets, targetRows(p.Name)+p.target) {
		return false
	}
	for _, w := range c.workers() {
		var other claim
		var consumesTarget bool
		for _, q := range w.Queues {
			other.traits = append(other.traits, queueTrait(q.Name))
			for _, name := range q.Types {
				other.traits = append(other.traits, typeTrait(name))
			}
			_, queue, _ := strings.Cut(q.Name, ":") // follows the schema
			isTarget := func(id string) bool { return strings.HasSuffix(id, "."+escape(cmp.Or(queue, q.Name))) }
			consumesTarget = consumesTarget || len(q.Types) > 0 && slices.ContainsFunc(targets, isTarget)
		}
		if consumesTarget && w.State == control.WorkerLive && slices.Contains(w.Services, c.table.Source) {
			if related(other) {
				return false
			}
			used = true
		}
	}
	return used
}

// insertClaims inserts rows, or returns an [*overtakenError] if the claims have changed since that version.
func (r *runner) insertClaims(ctx context.Context, version stamp, rows [][]any) error {
	if version == "" {
		version = stamp(formatTime(neverRun))
		if err := r.insertMissing(ctx, [][]any{{claimsVersion, string(version)}}); err != nil {
			return err
		}
	}
	return database.CommitLimited(ctx, r.table.DB, func(ex driver.Execer) error {
		err := r.move(ctx, ex, change{id: claimsVersion, from: version, to: randomPast()})
		if other, ok := errors.AsType[*overtakenError](err); ok && other.is == "" {
			return schema.KeptOut(r.Table)
		} else if err != nil {
			return err
		}
		return r.table.InsertMissingIn(ctx, ex, r.table.Ref(), r.columns(), 1, rows)
	})
}

// mayPass reports whether a later try may succeed, unlike after a missing privilege.
func (r *runner) mayPass(err error) bool {
	class := database.Classify(r.table.DB, err)
	return errors.Is(err, context.DeadlineExceeded) || class.Unavailable() || class.Uncertain || class.Locked || class.Waited || class.Conflict
}
