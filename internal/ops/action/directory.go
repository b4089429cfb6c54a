package action

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/sqlq"
)

// This file collects what is known about the groups of a table. rule.go decides what they hold.

// Consumer is a subscription of this process to a queue table.
type Consumer struct {
	Jobs       sqlq.Browser
	DeadLetter string
}

// Directory knows the consumers of queue tables. It reads the control table at most once, so use one for
// each request. It is not safe for concurrent use.
type Directory struct {
	// Read returns the records of the control table. It is nil if there is none.
	Read      func(context.Context) (Records, error)
	Consumers []Consumer
	Named     []sqlq.Browser // further queues that the program names

	// Err is why an existing control table could not be read. Other processes are then unknown.
	Err error

	records *Records // nil until Read has been called
}

// Records is what a control table says about the groups of queue tables.
type Records struct {
	// UsesIn returns the use of each consumed queue of a table, by group.
	UsesIn   func(table sqlq.Browser) map[string]Use
	Declared []Declared
}

// Groups returns what this process and the control table know about the groups of a table.
func (d *Directory) Groups(ctx context.Context, table sqlq.Browser) Groups {
	if d.records == nil && d.Read != nil {
		d.records = new(Records)
		*d.records, d.Err = d.Read(ctx)
	}
	return d.groups(table)
}

// groups is like Groups, with what has been read so far.
func (d *Directory) groups(table sqlq.Browser) Groups {
	t := table.Table()
	g := Groups{
		Consumed: make(map[string]bool), Declared: make(map[string]bool), Owners: make(map[string][]string),
		HasRecord: t.FinalState != "", MovesRows: MovesRows(t),
	}
	consume := func(group, deadLetter string, movesRows bool) {
		g.Consumed[group] = true
		g.MovesRows = g.MovesRows || movesRows
		if deadLetter == "" || deadLetter == group || strings.HasPrefix(deadLetter, tableprefix.DeadLetter) {
			return
		}
		if i, found := slices.BinarySearch(g.Owners[deadLetter], group); !found {
			g.Owners[deadLetter] = slices.Insert(g.Owners[deadLetter], i, group)
		}
	}
	if r := d.records; r != nil {
		for group, use := range r.UsesIn(table) {
			consume(group, cmp.Or(use.DeadLetter, group+DeadSuffix), use.MovesRows)
		}
		for _, q := range r.Declared {
			if q.Schema == t.Schema && q.Table == t.Name {
				g.Declared[q.Group] = true
			}
		}
	}
	for _, c := range d.Consumers {
		if own := c.Jobs.Table(); isIn(table, c.Jobs) {
			consume(own.GroupValue, c.DeadLetter, MovesRows(own))
		}
	}
	for _, q := range d.Named {
		if group := q.Table().GroupValue; group != t.Name && isIn(table, q) { // the table's name stands for any queue
			g.Declared[group] = true
		}
	}
	return g
}

// isIn reports whether q is a queue of the table.
func isIn(table, q sqlq.Browser) bool {
	sibling := table.WithQueue(q.Table().GroupValue)
	return sibling.Name() == q.Name() && sibling.Place().ControlName() == q.Place().ControlName()
}

// Open returns the jobs of the group. Those of KindDead are never waiting.
func (g Entry) Open(table sqlq.Browser) sqlq.Browser {
	jobs := table.WithQueue(g.Name)
	if _, ok := jobs.(deadletter.Source); ok && g.Kind == KindDead {
		return deadGroup{jobs, g.Origin}
	}
	return jobs
}

// List returns the groups of a table, sorted by name.
func (d *Directory) List(ctx context.Context, table sqlq.Browser) (List, error) {
	found, err := table.Queues(ctx)
	all, failed := d.Classify(ctx, table, found)
	return all, cmp.Or(err, failed)
}

// Classify is like List for some of the results of [sqlq.Browser.Queues].
func (d *Directory) Classify(ctx context.Context, table sqlq.Browser, found []sqlq.TableQueue) (List, error) {
	g := d.groups(table)
	names := groupNames(found)
	if slices.ContainsFunc(names, func(name string) bool { return !g.Consumed[name] && len(g.Owners[name]) == 0 }) {
		g = d.Groups(ctx, table)
	}
	groups, err := surveyGroups(ctx, table, g, names)
	return g.List(found, groups), err
}

// groupNames returns the names of the queues, and of their dead-letter groups.
func groupNames(queues []sqlq.TableQueue) (names []string) {
	for _, q := range queues {
		names = append(names, q.Name, q.DeadLetter)
	}
	return slices.DeleteFunc(names, func(name string) bool { return name == "" || strings.HasPrefix(name, tableprefix.DeadLetter) })
}

// surveyGroups describes some groups. It reads their rows if what is recorded is not enough, and then omits
// the groups that have none. After an error, it describes them without their rows.
func surveyGroups(ctx context.Context, table sqlq.Browser, g Groups, names []string) (groups []Group, err error) {
	unsure := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !g.NeedsSurvey(name) })
	if reader := ReaderOf(table); reader != nil && len(unsure) > 0 {
		if groups, err = reader.Survey(ctx, Filter{Groups: g, Queues: unsure}); err == nil {
			return groups, nil
		}
	}
	for _, name := range names {
		groups = append(groups, g.Group(name, NoRows))
	}
	return groups, err
}
