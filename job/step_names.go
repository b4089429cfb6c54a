package job

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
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
//
// When an iteration finishes, its entries are dropped. Its prefixed names are forgotten. The names that it
// owns are retired: they stay in the log, so that no later scope takes them and their keys.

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
	owners  map[string]string // the scope of each name that is not retired
	retired map[string]string // likewise; the scope is steplog.Retired if an earlier execution has retired the name
	used    map[string]nameUse
	taken   map[string]*stepCall // the calls that became the owner of their name in this execution
}

// nameUse is the use of a name in this execution.
type nameUse struct {
	parent   string      // as in steplog.Entry
	released bool        // the step, or one around it, has failed
	runner   goroutineID // calls the step's function; empty for a sleep, or a step that was already stored
}

func newStepNames(log steplog.Log) stepNames {
	n := stepNames{owners: map[string]string{}, retired: map[string]string{}, used: map[string]nameUse{}, taken: map[string]*stepCall{}}
	maps.Copy(n.owners, log.Begun)
	for _, e := range log.Entries {
		if e.Scope != "" {
			n.owners[e.Name] = e.Scope
		}
	}
	return n
}

// owner returns the scope that owns a name, or "".
func (n stepNames) owner(name string) string { return cmp.Or(n.owners[name], n.retired[name]) }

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
	if n.owner(entry.Name) == "" && predatesIteration(log, entry.Name, c.outer) {
		entry.Name = entry.Scope + entry.Name
	}
	for n.owner(entry.Name) != "" && n.owner(entry.Name) != entry.Scope {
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
	if entry.Name == c.name && n.owner(c.name) == "" {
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

// isOver reports whether scope is a finished iteration, or lies in one. iterations has the number of
// finished iterations of each loop.
func (n stepNames) isOver(scope string, iterations map[string]int) bool {
	for range len(n.owners) + len(n.retired) { // an edited log could have a cycle
		at := strings.LastIndexByte(scope, '[')
		if at < 0 {
			break
		}
		loop := scope[:at]
		if i, err := strconv.Atoi(strings.TrimSuffix(scope[at+1:], "]/")); err == nil && i < iterations[loop] {
			return true
		}
		scope = n.owner(loop)
	}
	return scope == steplog.Retired
}

// update returns a copy of log with the owner of every name, with e unless that is nil, and without the
// entries of finished iterations. closed lists the names that it has retired or forgotten.
func (n stepNames) update(log steplog.Log, e *steplog.Entry) (_ steplog.Log, closed []string) {
	if e == nil {
		log.Entries = slices.Clone(log.Entries)
	} else {
		log = log.With(*e)
	}
	iterations := map[string]int{}
	log.Begun = maps.Clone(n.owners)
	for i, stored := range log.Entries {
		if stored.Kind == steplog.Loop {
			iterations[stored.Name] = stored.Iterations
		}
		if e != nil && e.Result != nil && stored.Name != e.Name { // the job's latest result replaces earlier ones
			log.Entries[i].Result = nil
		}
		log.Entries[i].Scope = n.owner(stored.Name)
		delete(log.Begun, stored.Name)
	}
	log.Entries = slices.DeleteFunc(log.Entries, func(stored steplog.Entry) bool {
		over := n.isOver(stored.Scope, iterations)
		if over {
			log.Begun[stored.Name] = steplog.Retired
		}
		return over
	})
	var retired []string
	for name, scope := range log.Begun {
		switch owner := n.owner(name); {
		case hasPrefix(name, owner) && n.isOver(owner, iterations):
		case scope == steplog.Retired:
			retired = append(retired, name)
		default: // also the failed step of a finished iteration, whose scope beginTry reads
			continue
		}
		delete(log.Begun, name)
		closed = append(closed, name)
	}
	return log.Retire(retired), closed
}

// hasPrefix reports whether reserve has added the prefix of scope to name.
func hasPrefix(name, scope string) bool {
	return scope != steplog.Retired && strings.HasPrefix(name, scope)
}

// close records that a log without the given names is stored.
func (n stepNames) close(names []string) {
	for _, name := range names {
		if owner := n.owner(name); hasPrefix(name, owner) {
			delete(n.used, name)
		} else {
			n.retired[name] = owner
		}
		delete(n.owners, name)
	}
}
