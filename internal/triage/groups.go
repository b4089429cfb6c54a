package triage

import (
	"cmp"
	"context"
	"errors"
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
	declared []tablejobs.Declared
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
	if d.Err == nil {
		d.declared, d.Err = tablejobs.DeclaredIn(ctx, d.Control)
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
	t := table.Table()
	g := tablejobs.Groups{
		Consumed: make(map[string]bool), Declared: make(map[string]bool), Owners: make(map[string][]string),
		HasRecord: t.FinalState != "", MovesRows: tablejobs.MovesRows(t),
	}
	consume := func(group, deadLetter string, movesRows bool) {
		g.Consumed[group] = true
		g.MovesRows = g.MovesRows || movesRows
		if deadLetter == "" || deadLetter == group || strings.HasPrefix(deadLetter, tablePrefix) {
			return
		}
		if i, found := slices.BinarySearch(g.Owners[deadLetter], group); !found {
			g.Owners[deadLetter] = slices.Insert(g.Owners[deadLetter], i, group)
		}
	}
	for group, use := range d.usesIn(table) {
		consume(group, cmp.Or(use.DeadLetter, group+tablejobs.DeadSuffix), use.MovesRows)
	}
	for _, c := range d.Consumers {
		if own := c.Jobs.Table(); isIn(table, c.Jobs) {
			consume(own.GroupValue, c.DeadLetter, tablejobs.MovesRows(own))
		}
	}
	for _, q := range d.declared {
		if q.Schema == t.Schema && q.Table == t.Name {
			g.Declared[q.Group] = true
		}
	}
	for _, q := range d.Named {
		if group := q.Table().GroupValue; group != t.Name && isIn(table, q) { // the table's name stands for any queue
			g.Declared[group] = true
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
	if slices.ContainsFunc(names, func(name string) bool { return !g.Consumed[name] && len(g.Owners[name]) == 0 }) {
		g = d.Groups(ctx, table)
	}
	groups, err := surveyGroups(ctx, table, g, names)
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

// surveyGroups describes some groups. It reads their rows if what is recorded is not enough, and then omits
// the groups that have none. After an error, it describes them without their rows.
func surveyGroups(ctx context.Context, table sqlq.Browser, g tablejobs.Groups, names []string) (groups []tablejobs.Group, err error) {
	unsure := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !g.NeedsSurvey(name) })
	if reader := tablejobs.ReaderOf(table); reader != nil && len(unsure) > 0 {
		if groups, err = reader.Survey(ctx, tablejobs.Filter{Groups: g, Queues: unsure}); err == nil {
			return groups, nil
		}
	}
	for _, name := range names {
		groups = append(groups, g.Group(name, tablejobs.NoRows))
	}
	return groups, err
}
