package schedule

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/brokerjobs"
	"github.com/settlemq/settle/internal/outage"
	"github.com/settlemq/settle/internal/panics"
	"github.com/settlemq/settle/internal/symptom"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file finds services that use the same entry name in one table, and so take each other's runs.
// Each pair of name and target has a target row. A scheduler keeps its row's time current only while the
// name has another row that was written recently. Rows that both stay current belong to schedulers that
// both run. The rows never affect what is published.

const (
	// targetPrefix begins the id of a target row. Earlier releases treat the row as a start row. It
	// cannot collide with an entry's start row, because no result of escape begins with `\i`.
	targetPrefix = startPrefix + `\in `
	maxTarget    = maxName - len(targetPrefix) - digestLength - len(" ")
	// targetLifetime is how long a write of a target row shows that its scheduler runs.
	targetLifetime = 3 * maxPollInterval
	// targetRefresh is the time between the writes of a target row, unless the entry runs more often.
	targetRefresh = maxPollInterval / 2
	// longestDeploy is how long the versions in a rolling deploy may use different queues of one table.
	longestDeploy = time.Hour

	sharedNameHint = "give each service its own app.Config.TablePrefix or Scheduler.Table, or rename the schedule in one service"
)

var sharedNameTask = outage.Task{Name: "comparing the targets of schedules", Effect: "services that take each other's runs are not reported"}

// targetRows returns the beginning of the ids of a name's target rows.
func targetRows(name string) string { return targetPrefix + digest(escape(name)) + " " }

// rival is another target of an entry's name.
type rival struct {
	since     time.Time     // the database's time when this process first saw it in use
	overlap   time.Duration // how long it has remained in use since then
	sameTable bool          // only its queue differs from the entry's own target
	logged    bool
}

// isService reports whether the rival is another service, and not another version in a rolling deploy.
func (o rival) isService() bool {
	if o.sameTable {
		return o.overlap >= longestDeploy
	}
	return o.overlap > 0
}

// watchRivals maintains the entry's target row, and notes the other targets that are in use. next is the
// entry's next instant.
func (r *runner) watchRivals(ctx context.Context, p *entryState, rows map[string]stamp, now, next time.Time) error {
	ctx, cancel := database.Line(r.table.DB).Limit(ctx, r.lockTimeout)
	defer cancel()
	if err := r.findTarget(ctx, p); p.target == "" {
		return err
	}
	prefix := targetRows(p.Name)
	id := prefix + p.target
	var latest time.Time // the last write of any other row
	rivals := make(map[string]rival)
	for otherID, row := range rows {
		target, sameName := strings.CutPrefix(otherID, prefix)
		if !sameName || otherID == id {
			continue
		}
		written, err := row.time()
		if err != nil { // its scheduler overwrites it
			continue
		}
		if written.After(latest) {
			latest = written
		}
		if now.Sub(written).Abs() < targetLifetime {
			rivals[target] = r.noteRival(ctx, p, target, written, now)
		}
	}
	p.rivals.Store(&rivals)

	row, exists := rows[id]
	if !exists {
		if err := r.insertRow(ctx, &entryState{id: id}, now); !isOvertaken(err) {
			return err
		}
		return nil
	}
	if written, err := row.time(); err == nil {
		uncontested := written.Sub(latest) >= targetLifetime
		current := now.Sub(written) < min(targetRefresh, next.Sub(now).Abs())
		if uncontested || current {
			return nil
		}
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
	if _, onBroker := to.(brokerjobs.Source); !ok || onBroker {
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

// noteRival returns the state of another target whose row is recent, and logs it once if it lasts.
func (r *runner) noteRival(ctx context.Context, p *entryState, target string, written, now time.Time) rival {
	other, known := p.knownRivals()[target]
	if !known {
		other = rival{since: now, sameTable: tableOf(target) == tableOf(p.target)}
	}
	other.overlap = written.Sub(other.since)
	if !other.logged && other.overlap >= symptom.DefaultAfter && other.isService() {
		other.logged = true
		r.Logger.WarnContext(ctx, "schedule: another service uses the same name", "entry", p.Name, "table", r.Table,
			"target", unescape(p.target), "other_target", unescape(target), "hint", sharedNameHint)
	}
	return other
}

// knownRivals returns the rivals at the entry's last poll, by target. The caller must not change them.
func (p *entryState) knownRivals() map[string]rival {
	if rivals := p.rivals.Load(); rivals != nil {
		return *rivals
	}
	return nil
}

// sharedNames returns a finding for each entry and each other service that uses its name. A finding is as
// old as the overlap, so that it does not grow old enough to be reported after the rival has stopped.
func (r *runner) sharedNames() (found []symptom.Finding) {
	for _, p := range r.current() {
		for target, other := range p.knownRivals() {
			if !other.isService() {
				continue
			}
			text := fmt.Sprintf("The schedule %q in table %q is also run by a service that enqueues it to %q. "+
				"A run that is due in both services reaches only one. To separate them, %s.", p.Name, r.Table, unescape(target), sharedNameHint)
			found = append(found, symptom.Finding{
				Kind: symptom.Service, Severity: symptom.Warning, Source: r.table.Source, Name: p.Name,
				Since: time.Now().Add(-other.overlap), Text: text,
			})
		}
	}
	return found
}
