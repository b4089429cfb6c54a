package triage

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/tablejobs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file collects what is known about the groups of a table. Package tablejobs decides what they hold.

// controlTimeout leaves a caller time to read the queue table if the control table is unavailable.
const controlTimeout = 3 * time.Second

// tablePrefix begins the name of a dead-letter queue that is a table, and not a group.
const tablePrefix = "table:"

// Consumer is a subscription of this process to a queue table.
type Consumer struct {
	Jobs       sqlq.Browser
	DeadLetter string
}

// Directory knows the consumers of queue tables. It reads the control table at most once, so use one for
// each request. It is not safe for concurrent use.
type Directory struct {
	Control   *control.Control // may be nil
	Consumers []Consumer
	Named     []sqlq.Browser // further queues that the program names

	// Err is why an existing control table could not be read. Other processes are then unknown.
	Err error

	read     bool
	known    []control.Queue
	recorded []control.Source
	uses     []tablejobs.Use
}

func (d *Directory) readControl(ctx context.Context) {
	if d.read || d.Control == nil {
		return
	}
	d.read = true
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	if d.known, d.Err = d.Control.Queues(ctx); d.Err == nil {
		d.recorded, d.Err = d.Control.Sources(ctx)
	}
	if d.Err == nil {
		d.uses, d.Err = tablejobs.UsesOf(ctx, d.Control)
	}
	if errors.Is(d.Err, control.ErrNoTable) {
		d.Err = nil
	}
}

// Groups returns what this process and the control table know about the groups of a table.
func (d *Directory) Groups(ctx context.Context, table sqlq.Browser) tablejobs.Groups {
	d.readControl(ctx)
	return d.groups(table)
}

// groups is like Groups, with what has been read so far.
func (d *Directory) groups(table sqlq.Browser) tablejobs.Groups {
	g := tablejobs.Groups{
		Table: table.Table().Name, HasFinalState: table.Table().FinalState != "",
		Custom: isCustom(table.Table()), MovesRows: tablejobs.MovesRows(table.Table()),
		Consumed: make(map[string]bool), Named: make(map[string]bool),
		DeadLetters: make(map[string]string), Owners: make(map[string][]string),
	}
	for _, q := range d.Named {
		if isIn(table, q) {
			g.Named[q.Table().GroupValue] = true
		}
	}
	deadLetters := make(map[string]string)
	for group, use := range d.usesIn(table) {
		deadLetters[group] = cmp.Or(use.DeadLetter, group+".dead")
		g.MovesRows = g.MovesRows || use.MovesRows
	}
	for _, c := range d.Consumers {
		group := c.Jobs.Table().GroupValue
		if g.Consumed[group] || !isIn(table, c.Jobs) {
			continue
		}
		g.Consumed[group] = true
		g.Custom = g.Custom || isCustom(c.Jobs.Table())
		g.MovesRows = g.MovesRows || tablejobs.MovesRows(c.Jobs.Table())
		deadLetters[group] = c.DeadLetter
	}
	g.Used = make(map[string]bool)
	for _, group := range slices.Sorted(maps.Keys(deadLetters)) {
		g.Used[group] = true
		dead := deadLetters[group]
		if dead == "" || dead == group || strings.HasPrefix(dead, tablePrefix) {
			continue
		}
		g.Owners[dead] = append(g.Owners[dead], group)
		if g.Consumed[group] {
			g.DeadLetters[dead] = cmp.Or(g.DeadLetters[dead], group)
		}
	}
	return g
}

// usesIn returns the use of each queue of a table that the control table knows, by group.
func (d *Directory) usesIn(table sqlq.Browser) map[string]tablejobs.Use {
	recorded := make(map[string]tablejobs.Use)
	for _, use := range d.uses {
		recorded[use.Queue] = use
	}
	byGroup := make(map[string]tablejobs.Use)
	for _, q := range d.known {
		for _, group, more := strings.Cut(q.Name, "/"); more && q.Known; _, group, more = strings.Cut(group, "/") {
			if p := table.WithQueue(group).Place(); p.ControlName() == q.Name || StoredName(d.known, d.recorded, p) == q.Name {
				byGroup[group] = recorded[q.Name]
				break
			}
		}
	}
	return byGroup
}

// isIn reports whether q is a queue of the table.
func isIn(table, q sqlq.Browser) bool {
	sibling := table.WithQueue(q.Table().GroupValue)
	return sibling.Name() == q.Name() && control.NameOf(sibling) == control.NameOf(q)
}

// isCustom reports whether the table has groups, and other columns than [sqlq.Standard].
func isCustom(t sqlq.Table) bool {
	s := sqlq.Standard("", "any")
	differs := func(column, standard string) bool { return column != "" && column != standard }
	return t.Group != "" && (t.Group != s.Group || t.ID != s.ID || differs(t.Payload, s.Payload) || differs(t.Attempt, s.Attempt) ||
		differs(t.RetryAfter, s.RetryAfter) || differs(t.LockedUntil, s.LockedUntil))
}

// Group is an entry of a list of queues.
type Group tablejobs.Entry

// Open returns the jobs of the group. Those of KindDead are never waiting.
func (g Group) Open(table sqlq.Browser) sqlq.Browser {
	jobs := table.WithQueue(g.Name)
	if _, ok := jobs.(deadletter.Source); ok && g.Kind == tablejobs.KindDead {
		return deadGroup{jobs, g.Origin}
	}
	return jobs
}

// List returns the groups of a table, sorted by name.
func (d *Directory) List(ctx context.Context, table sqlq.Browser) ([]Group, error) {
	found, err := table.Queues(ctx)
	all, failed := d.Classify(ctx, table, found)
	return all, cmp.Or(err, failed)
}

// Classify is like List for some of the results of [sqlq.Browser.Queues].
func (d *Directory) Classify(ctx context.Context, table sqlq.Browser, found []sqlq.TableQueue) (all []Group, err error) {
	g := d.groups(table)
	names := groupNames(found)
	if slices.ContainsFunc(names, func(name string) bool { return !g.Consumed[name] && g.DeadLetters[name] == "" }) {
		g = d.Groups(ctx, table)
	}
	groups, err := classify(ctx, table, g, names)
	for _, e := range g.List(found, groups) {
		all = append(all, Group(e))
	}
	return all, err
}

// groupNames returns the names of the queues, and of their dead-letter groups.
func groupNames(queues []sqlq.TableQueue) (names []string) {
	for _, q := range queues {
		names = append(names, q.Name, q.DeadLetter)
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" || strings.HasPrefix(name, tablePrefix) })
}

// classify returns what some groups hold. It reads their rows if what is known about consumers is not enough, and
// then omits the groups that have none. After an error, it classifies them without their rows.
func classify(ctx context.Context, table sqlq.Browser, g tablejobs.Groups, names []string) (groups []tablejobs.Group, err error) {
	unsure := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !g.NeedsSurvey(name) })
	if reader := tablejobs.SurveyorOf(table); reader != nil && len(unsure) > 0 {
		if groups, err = reader.Survey(ctx, tablejobs.Filter{Groups: g, Queues: unsure}); err == nil {
			return groups, nil
		}
	}
	signs := make(map[string]tablejobs.Signs)
	for _, name := range names {
		signs[name] = tablejobs.Signs{}
	}
	return g.Classify(signs), err
}

// Shown returns the groups that a list of queues has, and the names of those that it skips.
func Shown(all []Group) (shown []Group, skipped []string) {
	for _, g := range all {
		switch {
		case !g.Hidden:
			shown = append(shown, g)
		case g.Kind == tablejobs.KindUnknown:
			skipped = append(skipped, g.Name)
		}
	}
	return shown, skipped
}
