package job

import (
	"cmp"
	"fmt"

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
// keys. Concurrent calls therefore must not race for a name.
//
// When an iteration finishes, its entries are dropped. Its prefixed names are forgotten. The names that it
// owns are retired: they stay in the log, so that no later scope takes them and their keys.

var errNameRace = settle.Permanent(fmt.Errorf("%w, by concurrent work; give the steps of each concurrent function their own names, for example with the loop's name", ErrDuplicateStep))

// errStillRunning is not permanent, because the handler may have abandoned the first call. If two
// steps share the name, the run that finds one of them stored fails permanently.
var errStillRunning = fmt.Errorf("%w, by a call that is still running; to limit a step's time, use context.WithTimeout and wait for the step to return", ErrDuplicateStep)

var errAwaitedTwice = settle.Permanent(fmt.Errorf("%w; a job receives each signal once, so await another round with Signal.For", ErrDuplicateStep))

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

	// The remaining fields say what the next write has to consider; see step_names_change.go.
	begun       nameSet           // the names without an entry whose owners must be stored
	storedBegun map[string]string // the owners of such names that are stored
	inLoops     nameSet           // the names in owners whose scope is an iteration
	rescoped    nameSet           // the entries whose stored scope is not their owner
	withResult  nameSet           // the entries that hold the job's result
	swept       bool              // a write has dropped the finished iterations that earlier executions left
}

type nameSet map[string]bool

// nameUse is the use of a name in this execution.
type nameUse struct {
	parent   string    // as in steplog.Entry
	released bool      // the step, or one around it, has failed
	call     *stepCall // nil for a step inside one that was already stored
}

func newStepNames(log steplog.Log) stepNames {
	n := stepNames{
		owners: map[string]string{}, retired: map[string]string{}, used: map[string]nameUse{}, taken: map[string]*stepCall{},
		begun: nameSet{}, storedBegun: log.Begun, inLoops: nameSet{}, rescoped: nameSet{}, withResult: nameSet{},
	}
	for name, scope := range log.Begun {
		if scope == steplog.Retired {
			n.retired[name] = scope
		} else {
			n.own(name, scope)
			n.begun[name] = true
		}
	}
	for _, e := range log.Entries {
		if e.Scope != "" {
			n.own(e.Name, e.Scope)
		}
		if e.Result != nil {
			n.withResult[e.Name] = true
		}
	}
	return n
}

// owner returns the scope that owns a name, or "".
func (n *stepNames) owner(name string) string { return cmp.Or(n.owners[name], n.retired[name]) }

func (n *stepNames) own(name, scope string) {
	n.owners[name] = scope
	if scope != handlerScope {
		n.inLoops[name] = true
	}
}

// reserve sets the call's entry, and marks its name as used.
func (n *stepNames) reserve(column *steplog.Column, c *stepCall, kind string) error {
	entry := steplog.Entry{Name: c.name, Kind: kind, Scope: handlerScope}
	switch outer := c.outer(); {
	case outer == nil:
	case outer.entry.Kind == steplog.Loop:
		entry.Scope = iterationScope(outer.entry.Name, outer.entry.Iterations)
	default:
		entry.Scope = outer.entry.Scope
		entry.Parent = outer.entry.Name
	}
	if kind != steplog.Await && n.owner(entry.Name) == "" && predatesIteration(column, entry.Name, c.outer()) {
		entry.Name = entry.Scope + entry.Name
	}
	for n.owner(entry.Name) != "" && n.owner(entry.Name) != entry.Scope {
		entry.Name = entry.Scope + entry.Name
	}
	if before, used := n.used[c.name]; kind == steplog.Await && (entry.Name != c.name || used && !before.released) {
		return errAwaitedTwice
	}
	owner := n.taken[c.name]
	if owner != nil && entry.Name != c.name && owner.racesWith(c) && (kind != steplog.Sleep || owner.entry.Kind != steplog.Sleep) {
		return errNameRace // two sleeps are exempt, because they have no keys
	}
	stored, found := column.Find(entry.Name)
	if first := n.used[entry.Name].call; first != nil && first.ended == 0 && !found && !first.encloses(c) {
		return errStillRunning
	}
	if err := n.use(entry, found, c); err != nil {
		return err
	}
	if entry.Name == c.name && n.owner(c.name) == "" {
		n.taken[c.name] = c
	}
	n.own(entry.Name, entry.Scope)
	if !found {
		c.entry = entry
		n.noteBegun(column, c)
		return nil
	}
	if stored.Kind == steplog.Signal && kind == steplog.Await {
		entry.Value = stored.Value
		entry.Received = stored.Received
		c.entry = entry
		return nil
	}
	if stored.Kind != kind {
		n.release(column, []string{entry.Name})
		return settle.Permanent(fmt.Errorf("%w: it is a %s, not a %s; rename the step", ErrStepChanged, stored.Kind, kind))
	}
	if stored.Scope != entry.Scope {
		n.rescoped[entry.Name] = true
	}
	c.entry = stored
	c.entry.Scope = entry.Scope
	return n.useNested(column, c, entry.Name)
}

// isContested reports whether another scope could take the call's name, or has taken it.
func (c *stepCall) isContested() bool { return c.entry.Scope != handlerScope || c.entry.Name != c.name }

// noteBegun makes the next write store who owns the name of a new call, if that is contested.
func (n *stepNames) noteBegun(column *steplog.Column, c *stepCall) {
	if !c.isContested() {
		return
	}
	for _, name := range []string{c.name, c.entry.Name} {
		if n.owners[name] != "" && column.Index(name) < 0 {
			n.begun[name] = true
		}
	}
}

func (n *stepNames) use(e steplog.Entry, stored bool, c *stepCall) error {
	if before, ok := n.used[e.Name]; ok && (!before.released || stored && before.parent != e.Parent) {
		return settle.Permanent(fmt.Errorf("%w; give each step its own name, for example with the item's id", ErrDuplicateStep))
	}
	n.used[e.Name] = nameUse{parent: e.Parent, call: c}
	return nil
}

// useNested marks the names inside a stored step as used. Its function is skipped, so another step
// with one of these names would otherwise be taken for finished.
func (n *stepNames) useNested(column *steplog.Column, c *stepCall, parent string) error {
	for _, name := range column.Nested(parent) {
		e, _ := column.Find(name)
		if err := n.use(e, true, nil); err != nil {
			return fmt.Errorf("nested step %q: %w", name, err)
		}
		c.nested = append(c.nested, name)
		if err := n.useNested(column, c, name); err != nil {
			return err
		}
	}
	return nil
}

// release lets the handler use the names of an unfinished call again. A failed step may have used its key, so it
// keeps its name.
func (n *stepNames) release(column *steplog.Column, names []string) {
	for _, name := range names {
		n.used[name] = nameUse{parent: n.used[name].parent, released: true}
		if n.owners[name] != "" && column.Index(name) < 0 {
			n.begun[name] = true
		}
	}
}

// predatesIteration reports whether an entry without a scope was stored before the current iteration
// of a loop around r began. A loop enters the log after its first iteration, so clocks decide only
// about later ones.
func predatesIteration(column *steplog.Column, name string, r *runningStep) bool {
	entry, found := column.Find(name)
	for ; found && r != nil; r = r.call.outer() {
		loop := r.entry
		if column.Index(name) < column.Index(loop.Name) || loop.Iterations > 1 && entry.At.Before(loop.At) {
			return true
		}
	}
	return false
}
