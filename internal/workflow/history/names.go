package history

import (
	"errors"
	"fmt"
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
// it, and stores it unchanged. Other scopes add a prefix, as in "mails[2]/send".
//
// The owner must be the same if the job starts again after a restore, or two steps would swap their
// keys. Concurrent calls therefore must not race for a name.
//
// When an iteration finishes, its entries are dropped. Its prefixed names are forgotten. The names that it
// owns are retired: a mark stays, so that no later scope takes them and their keys.

// These are job.ErrDuplicateStep and job.ErrStepChanged.
var (
	ErrDuplicateStep = errors.New("the name was already used in this run of the handler")
	ErrStepChanged   = errors.New("the stored step does not fit the code")
)

var errNameRace = settle.Permanent(fmt.Errorf("%w, by concurrent work; give the steps of each concurrent function their own names, for example with the loop's name", ErrDuplicateStep))

// errStillRunning is not permanent, because the handler may have abandoned the first call. If two
// steps share the name, the run that finds one of them stored fails permanently.
var errStillRunning = fmt.Errorf("%w, by a call that is still running; to limit a step's time, pass job.Timeout and wait for the step to return", ErrDuplicateStep)

var errAwaitedTwice = settle.Permanent(fmt.Errorf("%w; a job receives each signal once, so await another round with Signal.For, or use a mailbox", ErrDuplicateStep))

const (
	handlerScope = "/"
	retiredScope = "-" // owns the names of finished iterations
)

func iterationScope(loop string, iteration int) string {
	return fmt.Sprintf("%s[%d]/", loop, iteration)
}

// names is what a run knows of stored names, in addition to its ledger.
type names struct {
	uses map[string]use
	// amended has the entries and marks that the next write stores, in addition to its own.
	amended map[string]steplog.Entry
	// inLoops has the names that a finished iteration may have to drop.
	inLoops map[string]bool
	swept   bool // a write has dropped the finished iterations that earlier runs left
}

// use is the use of a name in this run.
type use struct {
	scope, parent string // as in steplog.Entry
	released      bool   // the step, or one around it, is unfinished
	call          *Call  // nil for a step inside one that was already stored
	taker         *Call  // the call that made its scope the owner, if that was in this run
}

func newNames(stored *ledger) names {
	n := names{uses: map[string]use{}, amended: map[string]steplog.Entry{}, inLoops: map[string]bool{}}
	for name, e := range stored.entries {
		if e.Scope != "" && e.Scope != handlerScope {
			n.inLoops[name] = true
		}
	}
	return n
}

// current returns the entry of a name as the next write would store it.
func (h *History) current(name string) (steplog.Entry, bool) {
	if e, found := h.names.amended[name]; found {
		return e, true
	}
	return h.stored.find(name)
}

// owner returns the scope that owns a name, or "".
func (h *History) owner(name string) string {
	switch e, _ := h.stored.find(name); {
	case e.Kind == steplog.Retired:
		return retiredScope
	case e.Scope != "":
		return e.Scope
	}
	return h.names.uses[name].scope
}

// Reserve sets the call's Entry, and marks its name as used.
func (c *Call) Reserve() error {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	entry := c.newEntry()
	before, isUsed := h.names.uses[entry.Name]
	stored, found := h.stored.find(entry.Name)
	found = found && !stored.IsMark()
	taker := h.names.uses[c.Name].taker
	switch first := before.call; {
	case c.Kind == steplog.Await && (entry.Name != c.Name || isUsed && !before.released):
		return errAwaitedTwice

	// Two sleeps may race, because they have no keys.
	case taker != nil && entry.Name != c.Name && taker.racesWith(c) && (c.Kind != steplog.Sleep || taker.Kind != steplog.Sleep):
		h.fatal = fmt.Errorf("job: step %.255q: %w", c.Name, errNameRace)
		return errNameRace
	case first != nil && first.ended == 0 && !found && !first.encloses(c):
		return errStillRunning
	}
	if entry.Name == c.Name && h.owner(c.Name) == "" {
		before.taker = c
	}
	if err := h.use(entry, found, use{call: c, taker: before.taker}); err != nil {
		return err
	}
	if entry.Scope != handlerScope {
		h.names.inLoops[entry.Name] = true
	}
	c.Entry = entry
	switch {
	case !found && c.isContested():
		c.claim(c.Name)
		c.claim(entry.Name)
	case !found:
	case stored.Kind == steplog.Signal && c.Kind == steplog.Await:
		c.Entry.Value = stored.Value
		c.Entry.Received = stored.Received
	case stored.Kind != c.Kind:
		return settle.Permanent(fmt.Errorf("%w: it is a %s, not a %s; rename the step", ErrStepChanged, stored.Kind, c.Kind))
	default:
		c.Entry = stored
		c.Entry.Scope = entry.Scope
		c.Entry.Tries = entry.Tries
		if stored.Scope != entry.Scope || stored.IsOpenCall() && !slices.Equal(stored.Tries, entry.Tries) {
			h.names.amended[entry.Name] = c.Entry
		}
		delete(h.ended, entry.Name)
		return c.useNested(entry.Name)
	}
	return nil
}

// newEntry returns the entry that the call has if it is not stored.
func (c *Call) newEntry() steplog.Entry {
	h := c.h
	entry := steplog.Entry{Name: c.Name, Kind: c.Kind, Scope: handlerScope}
	switch outer := c.branch.inside; {
	case outer == nil:
	case outer.entry.Kind == steplog.Loop:
		entry.Scope = iterationScope(outer.entry.Name, outer.entry.Iterations)
	default:
		entry.Scope = outer.entry.Scope
		entry.Parent = outer.entry.Name
	}
	if c.Kind != steplog.Await && h.owner(entry.Name) == "" && c.predatesIteration() {
		entry.Name = entry.Scope + entry.Name
	}
	for h.owner(entry.Name) != "" && h.owner(entry.Name) != entry.Scope {
		entry.Name = entry.Scope + entry.Name
	}
	for f := c.branch.inside; f != nil && c.Kind == steplog.Children; f = f.call.branch.inside {
		if f.call.IsTry {
			entry.Tries = append(entry.Tries, f.entry.Name)
		}
	}
	return entry
}

// predatesIteration reports whether an entry with the call's name, but without a scope, was stored before the
// current iteration of a loop around the call began. A loop enters the log after its first iteration, so clocks
// decide only about later ones.
func (c *Call) predatesIteration() bool {
	entry, found := c.h.stored.find(c.Name)
	for f := c.branch.inside; found && f != nil; f = f.call.branch.inside {
		loop, _ := c.h.stored.find(f.entry.Name)
		if entry.Position < loop.Position || f.entry.Iterations > 1 && entry.At.Before(f.entry.At) {
			return true
		}
	}
	return false
}

// use marks the name of e as used.
func (h *History) use(e steplog.Entry, isStored bool, u use) error {
	if before, ok := h.names.uses[e.Name]; ok && (!before.released || isStored && before.parent != e.Parent) {
		return settle.Permanent(fmt.Errorf("%w; give each step its own name, for example with the item's id", ErrDuplicateStep))
	}
	u.scope = e.Scope
	u.parent = e.Parent
	h.names.uses[e.Name] = u
	return nil
}

// useNested marks the names inside a stored step as used. Its function is skipped, so another step
// with one of these names would otherwise be taken for finished.
func (c *Call) useNested(parent string) error {
	for name := range c.h.stored.nested[parent] {
		e, _ := c.h.stored.find(name)
		if err := c.h.use(e, true, use{taker: c.h.names.uses[name].taker}); err != nil {
			return fmt.Errorf("nested step %q: %w", name, err)
		}
		c.nested = append(c.nested, name)
		if err := c.useNested(name); err != nil {
			return err
		}
	}
	return nil
}

// isContested reports whether another scope could take the call's name, or has taken it.
func (c *Call) isContested() bool { return c.Entry.Scope != handlerScope || c.Entry.Name != c.Name }

// MustStoreOwner reports whether a write must precede the call's function, so that it is stored which scope owns
// the name and its key. After a crash, a concurrent loop could otherwise take both.
func (c *Call) MustStoreOwner() bool {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	_, isStored := c.h.stored.find(c.Name)
	return !isStored && c.isContested()
}

// Mark returns the stored mark of a step that has not finished, or a new one.
func (c *Call) Mark() steplog.Entry {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	if mark, _ := c.h.stored.find(c.Entry.Name); mark.Kind == steplog.Begun {
		return mark
	}
	return steplog.Entry{Name: c.Entry.Name, Kind: steplog.Begun, Scope: c.Entry.Scope}
}

// claim makes the next write store who owns a name, unless that is stored. An Await has no key to protect, and its
// mark would be in the way of its signal.
func (c *Call) claim(name string) {
	h := c.h
	if _, isStored := h.stored.find(name); !isStored && h.owner(name) != "" && c.Kind != steplog.Await {
		h.names.amended[name] = steplog.Entry{Name: name, Kind: steplog.Begun, Scope: h.owner(name)}
	}
}

// release lets the handler use the names of an unfinished call again. A failed step may have used its key, so it
// keeps its name.
func (c *Call) release() {
	for _, name := range append(c.nested, c.Entry.Name) {
		if u, isUsed := c.h.names.uses[name]; isUsed {
			u.released = true
			u.call = nil
			c.h.names.uses[name] = u
			c.claim(name)
		}
	}
}

// isOver reports whether scope is a finished iteration, or lies in one. find returns the entries after a write.
func (h *History) isOver(scope string, find func(name string) steplog.Entry) bool {
	for range 1 + len(h.stored.entries) + len(h.names.uses) { // an edited log could have a cycle
		loop, iteration, inLoop := strings.CutLast(scope, "[")
		if !inLoop {
			break
		}
		if i, err := strconv.Atoi(strings.TrimSuffix(iteration, "]/")); err == nil && i < find(loop).Iterations {
			return true
		}
		scope = h.owner(loop)
	}
	return scope == retiredScope
}
