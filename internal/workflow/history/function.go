package history

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"time"

	"github.com/settlemq/settle/internal/format/steplog"
)

// This file follows the functions of steps and loops.

// function is one run of a step's function, or one iteration of a loop.
type function struct {
	call   *Call
	entry  steplog.Entry // as it was when the function began, without its values
	seed   string
	inTx   bool
	result []byte // the job's result, if it was set while the function ran
}

// Proceed returns an error if the call's function must not start. If yield is set, the run ends here where it can,
// so that the next one starts the function with all its time.
func (c *Call) Proceed(yield bool, now time.Time) error {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	// While a function is running, new steps may be its own, and refusing them would waste its work.
	if yield && len(h.running) == 0 && h.mayRestart() {
		return c.waitUntil("is left to the next run", now, now, nil)
	}
	return cmp.Or(h.fatal, h.halted)
}

// Open returns the branch in which the call's function starts. The caller must call [Call.Close].
func (c *Call) Open(inTx bool) *Branch {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	f := &function{call: c, entry: c.Entry, seed: h.stored.header.Seed, inTx: inTx, result: c.Entry.Result}
	f.entry.Value, f.entry.Result = nil, nil
	h.running[f] = true
	c.setUnstored(!inTx)
	c.inner = &Branch{opener: c, inside: f}
	return c.inner
}

// Close ends the call's function, which has returned err. It returns the job's result, if that was set while the
// function ran, and the error that the function counts as having returned.
func (c *Call) Close(err error) ([]byte, error) {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	inner := c.inner
	inner.ended = true
	delete(h.running, inner.inside)
	c.branch.passed = append(c.branch.passed, inner.passed...)
	instead, waits := inner.result(err)
	if waits {
		c.wait = inner.wait
	}
	return inner.inside.result, cmp.Or(instead, err)
}

// MayStoreFailure reports whether an error of the call's function can be the handler's own. After an error of settle,
// the job must stay resumable, however the handler has wrapped or replaced that error.
func (c *Call) MayStoreFailure() bool {
	h := c.h
	h.mu.Lock()
	defer h.mu.Unlock()
	return c.wait == nil && !h.ownFailure && h.fatal == nil && h.halted == nil
}

// Advance records that the result of the call's function is stored as entry.
func (c *Call) Advance(entry steplog.Entry) {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	c.Entry = entry
	c.setUnstored(false)
	if entry.Kind == steplog.Loop {
		c.nested = nil
	}
}

func (c *Call) setUnstored(unstored bool) {
	switch {
	case unstored && !c.unstored:
		c.h.unstored++
	case !unstored && c.unstored:
		c.h.unstored--
	}
	c.unstored = unstored
}

// SetResult calls set, and then makes all running steps store the job's result, because a later run may
// skip any of them.
func (h *History) SetResult(encoded []byte, set func([]byte) error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if err := set(encoded); err != nil {
		return err
	}
	for f := range h.running {
		f.result = encoded
	}
	return nil
}

// IdempotencyKey returns the key of the innermost step or iteration around b, or "" if there is none.
func (b *Branch) IdempotencyKey() string {
	if b == nil || b.inside == nil {
		return ""
	}
	f := b.inside
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %d %s", f.seed, f.entry.Iterations, f.entry.Name))
	return hex.EncodeToString(sum[:16])
}

// iteration returns the running iteration of the innermost loop that encloses c, or nil outside a loop.
func (c *Call) iteration() *function {
	f := c.branch.inside
	for f != nil && f.entry.Kind != steplog.Loop {
		f = f.call.branch.inside
	}
	return f
}

// RetriesWithNewKey reports a mistake in the function of a loop: it has ignored the error of a step, and c calls
// that step again in the next iteration. The step then has another idempotency key, so an external service cannot
// recognize the retry. Call it once for each step.
func (c *Call) RetriesWithNewKey() bool {
	c.h.mu.Lock()
	defer c.h.mu.Unlock()
	f := c.iteration()
	if f == nil {
		return false
	}
	if f.call.unfinished == nil {
		f.call.unfinished = map[string]int{}
	}
	previous := f.entry.Iterations - 1
	last, found := f.call.unfinished[c.Name]
	f.call.unfinished[c.Name] = f.entry.Iterations
	// If the previous iteration ran in an earlier attempt of the job, only its mark knows of it. A name has one
	// mark, that of the first iteration that used it, so a retry in a later one goes unnoticed.
	mark, _ := c.h.stored.find(c.Name)
	return found && last == previous || mark.Kind == steplog.Begun && mark.Scope == iterationScope(f.entry.Name, previous)
}

// finish passes the names of a finished call to the step or loop around it.
func (c *Call) finish() {
	if outer := c.branch.inside; outer != nil {
		outer.call.nested = append(append(outer.call.nested, c.nested...), c.Entry.Name)
	}
	if f := c.iteration(); f != nil && f.call.Entry.Iterations == f.entry.Iterations {
		delete(f.call.unfinished, c.Name)
	}
}
