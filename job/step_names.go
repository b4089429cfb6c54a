package job

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/steplog"
)

// This file maps the name of a step to the name under which it is stored, and from which its
// idempotency key derives.
//
// The handler is one scope, and so is each iteration of a loop. The first scope that uses a name owns
// it, and stores it unchanged. Other scopes add a prefix, as in "mails[2]/send". Earlier releases have
// no scopes and require unique names, so they agree with this one on every handler that they can run.
//
// The owner must be the same if the job starts again after a restore, or two steps would swap their
// keys. Goroutines therefore must not race for a name.

var errNameRace = settle.Permanent(fmt.Errorf("%w, by another goroutine; give the steps of each goroutine their own names, for example with the loop's name", ErrDuplicateStep))

// errStartedElsewhere is not permanent, because the handler may have abandoned the first call. If two
// steps share the name, the run that finds one of them stored fails permanently.
var errStartedElsewhere = fmt.Errorf("%w, by a call on another goroutine that has not failed; to limit a step's time, use context.WithTimeout and wait for the step to return", ErrDuplicateStep)

const handlerScope = "/"

func iterationScope(loop string, iteration int) string {
	return fmt.Sprintf("%s[%d]/", loop, iteration)
}

// stepNames tracks the stored names of one execution.
type stepNames struct {
	owners map[string]string // the scope of each name
	used   map[string]nameUse
	taken  map[string]*stepCall // the calls that became the owner of their name in this execution
}

// nameUse is the use of a name in this execution.
type nameUse struct {
	parent   string      // as in steplog.Entry
	released bool        // the step, or one around it, has failed
	runner   goroutineID // calls the step's function; empty for a sleep, or a step that was already stored
}

func newStepNames(log steplog.Log) stepNames {
	n := stepNames{owners: map[string]string{}, used: map[string]nameUse{}, taken: map[string]*stepCall{}}
	maps.Copy(n.owners, log.Begun)
	for _, e := range log.Entries {
		if e.Scope != "" {
			n.owners[e.Name] = e.Scope
		}
	}
	return n
}

// reserve sets the call's entry, and marks its name as used.
func (n stepNames) reserve(log steplog.Log, c *stepCall, kind string) error {
	entry := steplog.Entry{Name: c.name, Kind: kind, Scope: handlerScope}
	switch {
	case c.outer == nil:
	case c.outer.entry.Kind == steplog.Loop:
		entry.Scope = iterationScope(c.outer.entry.Name, c.outer.entry.Iterations)
	default:
		entry.Scope = c.outer.entry.Scope
		entry.Parent = c.outer.entry.Name
	}
	if n.owners[entry.Name] == "" && predatesIteration(log, entry.Name, c.outer) {
		entry.Name = entry.Scope + entry.Name
	}
	for n.owners[entry.Name] != "" && n.owners[entry.Name] != entry.Scope {
		entry.Name = entry.Scope + entry.Name
	}
	owner := n.taken[c.name]
	if owner != nil && entry.Name != c.name && owner.racesWith(c) && (kind != steplog.Sleep || owner.entry.Kind != steplog.Sleep) {
		return errNameRace // two sleeps are exempt, because they have no keys
	}
	stored, found := log.Find(entry.Name)
	if runner := n.used[entry.Name].runner; runner != "" && runner != c.goroutine {
		return errStartedElsewhere
	}
	if err := n.use(entry, found); err != nil {
		return err
	}
	if kind != steplog.Sleep && (!found || stored.More) {
		n.used[entry.Name] = nameUse{parent: entry.Parent, runner: c.goroutine}
	}
	if entry.Name == c.name && n.owners[c.name] == "" {
		n.taken[c.name] = c
	}
	n.owners[entry.Name] = entry.Scope
	if !found {
		c.entry = entry
		return nil
	}
	if stored.Kind != kind {
		n.release([]string{entry.Name})
		return settle.Permanent(fmt.Errorf("%w: it is a %s, not a %s; rename the step", ErrStepChanged, stored.Kind, kind))
	}
	c.entry = stored
	c.entry.Scope = entry.Scope
	return n.useNested(log, c, entry.Name)
}

// racesWith reports whether one function has reached the two calls through different goroutines.
func (c *stepCall) racesWith(other *stepCall) bool {
	for a := c; a != nil; a = a.parent() {
		for b := other; b != nil; b = b.parent() {
			if a.outer == b.outer {
				return a.goroutine != b.goroutine && a.name != b.name // the same name is a retry
			}
		}
	}
	return false
}

// parent returns the call whose function made c, or nil.
func (c *stepCall) parent() *stepCall {
	if c.outer == nil {
		return nil
	}
	return c.outer.call
}

func (n stepNames) use(e steplog.Entry, stored bool) error {
	if before, ok := n.used[e.Name]; ok && (!before.released || stored && before.parent != e.Parent) {
		return settle.Permanent(fmt.Errorf("%w; give each step its own name, for example with the item's id", ErrDuplicateStep))
	}
	n.used[e.Name] = nameUse{parent: e.Parent}
	return nil
}

// useNested marks the names inside a stored step as used. Its function is skipped, so another step
// with one of these names would otherwise be taken for finished.
func (n stepNames) useNested(log steplog.Log, c *stepCall, parent string) error {
	for _, e := range log.Entries {
		if e.Parent != parent {
			continue
		}
		if err := n.use(e, true); err != nil {
			return fmt.Errorf("nested step %q: %w", e.Name, err)
		}
		c.nested = append(c.nested, e.Name)
		if err := n.useNested(log, c, e.Name); err != nil {
			return err
		}
	}
	return nil
}

func (n stepNames) release(names []string) {
	for _, name := range names {
		n.used[name] = nameUse{parent: n.used[name].parent, released: true}
	}
}

// predatesIteration reports whether an entry without a scope was stored before the current iteration
// of a loop around r began. A loop enters the log after its first iteration, so clocks decide only
// about later ones.
func predatesIteration(log steplog.Log, name string, r *runningStep) bool {
	i := log.Index(name)
	for ; i >= 0 && r != nil; r = r.call.outer {
		loop := r.entry
		if i < log.Index(loop.Name) || loop.Iterations > 1 && log.Entries[i].At.Before(loop.At) {
			return true
		}
	}
	return false
}

// obsoletedBy returns a test for the prefixed names of the iteration that e completes. Nothing looks
// them up again, and keeping them would limit the length of a loop.
func obsoletedBy(e steplog.Entry) func(name, scope string) bool {
	prefix := iterationScope(e.Name, e.Iterations-1)
	return func(name, scope string) bool {
		return strings.HasPrefix(name, prefix) && strings.HasPrefix(scope, prefix)
	}
}

// update returns a copy of log with the owner of every name, and with e unless that is nil.
func (n stepNames) update(log steplog.Log, e *steplog.Entry) steplog.Log {
	log.Begun = maps.Clone(n.owners)
	if e == nil {
		log.Entries = slices.Clone(log.Entries)
	} else {
		obsolete := obsoletedBy(*e)
		log = log.With(*e)
		log.Entries = slices.DeleteFunc(log.Entries, func(old steplog.Entry) bool { return obsolete(old.Name, n.owners[old.Name]) })
		maps.DeleteFunc(log.Begun, obsolete)
	}
	for i, stored := range log.Entries {
		log.Entries[i].Scope = n.owners[stored.Name]
		delete(log.Begun, stored.Name)
	}
	return log
}

// forget removes the names that are obsolete now that e is stored.
func (n stepNames) forget(e steplog.Entry) {
	obsolete := obsoletedBy(e)
	for name, scope := range n.owners {
		if obsolete(name, scope) {
			delete(n.owners, name)
			delete(n.used, name)
		}
	}
}
