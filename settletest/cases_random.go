package settletest

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
)

// This file runs many messages concurrently with random outcomes, and checks the totals afterwards.

// script lists the outcomes of one message: its failures, then its final outcome.
type script struct {
	fails []func() settle.Outcome
	end   settle.Outcome
}

// randomScripts returns a random script for each name, and the names that end as dead letters.
func (c *testCase) randomScripts(names []string) (map[string]script, []string) {
	seed := rand.Uint64()
	c.Logf("the fates are those of seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	ways := []func() settle.Outcome{
		func() settle.Outcome { return settle.Retry(errFault) },
	}
	if !c.fixture.hasGap(RuleDelay) {
		ways = append(ways, func() settle.Outcome { return settle.RetryAfter(c.fixture.Delay, errFault) })
	}
	if c.spec.MaxAttempts > 0 { // without a limit, the runtime delays these retries
		ways = append(ways, func() settle.Outcome { return settle.Outcome{} }, func() settle.Outcome { panic(errFault) })
	}
	all := make(map[string]script, len(names))
	var dead []string
	for _, name := range names {
		f := script{end: settle.Ack()}
		for range r.IntN(3) {
			f.fails = append(f.fails, ways[r.IntN(len(ways))])
		}
		switch {
		case r.IntN(4) > 0:
		case c.spec.DeadLetter:
			f.end = settle.DeadLetter(errFault)
			dead = append(dead, name)
		default:
			f.end = settle.Drop(errFault)
		}
		all[name] = f
	}
	return all, dead
}

// scriptHandler returns a handler that follows the scripts, with a short random pause in each call.
func (c *testCase) scriptHandler(scripts map[string]script) settle.Handler {
	return c.scripted(func(name string, nth int) settle.Outcome {
		time.Sleep(rand.N(time.Millisecond))
		f := scripts[name]
		if nth <= len(f.fails) {
			return f.fails[nth-1]()
		}
		return f.end
	})
}

// count returns the number of names for which match is true.
func count(names []string, match func(name string) bool) int {
	n := 0
	for _, name := range names {
		if match(name) {
			n++
		}
	}
	return n
}

// countEnded returns how many of the messages were acked, dropped or dead-lettered.
func (c *testCase) countEnded(names []string) int { return count(names, c.journal.hasEnded) }

// awaitEnded waits until want of the messages have ended.
func (c *testCase) awaitEnded(names []string, want int, missing string) {
	c.Helper()
	c.awaitCount(names, c.journal.hasEnded, want, missing)
}

// awaitCount waits until done is true for want of the messages. The deadline restarts whenever their
// number grows, because a slow source may need longer than one deadline for all of them.
func (c *testCase) awaitCount(names []string, done func(name string) bool, want int, missing string) {
	c.Helper()
	for n := count(names, done); n < want; n = count(names, done) {
		c.await(func() bool { return count(names, done) > n }, "%s: %d of %d have, and no other follows", missing, n, len(names))
	}
}

// expectScriptsFollowed checks that each message was handled as often as its script requires, never
// concurrently, and ended exactly once.
func (c *testCase) expectScriptsFollowed(scripts map[string]script) {
	c.Helper()
	for name, f := range scripts {
		if n := c.journal.ended(name); n != 1 {
			c.fatal("message %q was ended by %s%s", name, plural(n, "settlement"), c.journal.historyOf(name))
		}
		calls := c.journal.callsOf(name)
		if want := len(f.fails) + 1; len(calls) != want {
			c.fatal("message %q was handled %s, and should be %s", name, plural(len(calls), "time"), plural(want, "time")+c.journal.historyOf(name))
		}
		slices.SortFunc(calls, func(a, b handlerCall) int { return a.began.Compare(b.began) })
		for i := 1; i < len(calls); i++ {
			if calls[i].began.Before(calls[i-1].ended) {
				c.fatal("message %q was with two handlers concurrently", name)
			}
		}
	}
}

func caseOneSettlement(c *testCase) {
	spec := c.countingSpec()
	spec.Delay = c.fixture.Delay
	for _, spec := range []Spec{spec, {Delay: spec.Delay}} {
		c.variant = "without a cap"
		if spec.MaxAttempts > 0 {
			c.variant = "with a cap"
		}
		c.open(spec)
		all := names(200)
		c.publish(all...)
		scripts, dead := c.randomScripts(all)
		for _, part := range []int{len(all) / 3, len(all)} {
			s := c.serve(serviceConfig{options: c.options(8), handler: c.scriptHandler(scripts)})
			c.awaitEnded(all, part, "not enough messages have ended")
			s.stop()
		}
		c.expectScriptsFollowed(scripts)
		if spec.DeadLetter {
			c.expectDeadLetters(dead...)
		}
		c.expectRemaining(0)
	}
}

// maxEchoes is how often caseTwoConsumers may start over; see [Fixture.Echoes].
const maxEchoes = 2

func caseTwoConsumers(c *testCase) {
	spec := c.countingSpec()
	spec.Delay = c.fixture.Delay
	for echoes := 0; ; echoes++ {
		c.open(spec)
		c.requireField(c.queue.Second != nil, "Second")
		all := names(150)
		c.publish(all...)
		scripts, dead := c.randomScripts(all)
		var seen retryTracker
		first := c.serve(serviceConfig{options: c.options(4), handler: seen.track(1, c.scriptHandler(scripts))})
		second := c.serve(serviceConfig{source: c.queue.Second, options: c.options(4), handler: seen.track(2, c.scriptHandler(scripts))})
		c.awaitEnded(all, len(all)/2, "half of the messages have not ended")
		first.stop()
		c.awaitEnded(all, len(all), "not every message has ended; the first consumer has stopped")
		second.stop()
		if name := seen.echo.Load(); name != nil && c.fixture.Echoes && echoes < maxEchoes {
			c.Logf("one retry of message %q came to both consumers; the case starts over%s", *name, c.journal.historyOf(*name))
			continue
		}
		c.expectScriptsFollowed(scripts)
		if spec.DeadLetter {
			c.expectDeadLetters(dead...)
		}
		c.expectRemaining(0)
		return
	}
}

// retryTracker records which consumer received each retry, to detect one that reached both.
type retryTracker struct {
	first sync.Map               // maps a retry to the consumer that received it first
	last  sync.Map               // maps a message name to the consumer of its latest retry
	echo  atomic.Pointer[string] // name of a message whose retry reached both consumers
}

type retry struct {
	name    string
	attempt int
}

// track wraps the handler of the given consumer.
func (r *retryTracker) track(consumer int, h settle.Handler) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		name := nameOf(d.Body)
		if d.Attempt > 1 {
			if first, _ := r.first.LoadOrStore(retry{name, d.Attempt}, consumer); first != consumer {
				r.echo.Store(&name)
			}
			r.last.Store(name, consumer)
		} else if last, retried := r.last.Load(name); retried && last != consumer {
			r.echo.Store(&name) // the other consumer's ack has reset the broker's count
		}
		return h(ctx, d)
	}
}

// caseGoroutines exercises every outcome and a lost session. runCase then checks for leaks, as it
// does after every case.
func caseGoroutines(c *testCase) {
	spec := c.countingSpec()
	spec.Delay = c.fixture.Delay
	c.open(spec)
	all := names(60)
	scripts, _ := c.randomScripts(all) // a message whose ack was lost can reappear in a later round
	for part := range slices.Chunk(all, 20) {
		c.publish(part...)
		s := c.serve(serviceConfig{options: c.options(8), handler: c.scriptHandler(scripts)})
		c.awaitCount(part, c.journal.mayHaveEnded, len(part)/2, "half of the messages have not ended")
		if c.queue.Sever != nil {
			c.sever()
		}
		c.awaitCount(part, c.journal.mayHaveEnded, len(part), "not every message has ended")
		s.stop()
	}
}
