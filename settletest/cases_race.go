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

// The cases that let much happen at once and count afterwards.

// fate is what is to become of one message: how its handler fails first, and
// how it ends.
type fate struct {
	fails []func() settle.Outcome
	end   settle.Outcome
}

// fates draws one for each name, and says which end as dead letters.
func (c *trial) fates(names []string) (map[string]fate, []string) {
	seed := rand.Uint64()
	c.Logf("the fates are those of seed %d", seed)
	r := rand.New(rand.NewPCG(seed, 0))
	ways := []func() settle.Outcome{
		func() settle.Outcome { return settle.Retry(errFault) },
	}
	if !c.fixture.gap(RuleDelay) {
		ways = append(ways, func() settle.Outcome { return settle.RetryAfter(c.fixture.Delay, errFault) })
	}
	if c.spec.MaxAttempts > 0 { // without a cap these are held back for a second
		ways = append(ways, func() settle.Outcome { return settle.Outcome{} }, func() settle.Outcome { panic(errFault) })
	}
	all := make(map[string]fate, len(names))
	var dead []string
	for _, name := range names {
		f := fate{end: settle.Ack()}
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

// work is the handler that makes fates true, taking a little time over each.
func (c *trial) work(fates map[string]fate) settle.Handler {
	return c.plan(func(name string, nth int) settle.Outcome {
		time.Sleep(rand.N(time.Millisecond))
		f := fates[name]
		if nth <= len(f.fails) {
			return f.fails[nth-1]()
		}
		return f.end
	})
}

// endedOf is how many of the messages have ended.
func (c *trial) endedOf(names []string) int {
	n := 0
	for _, name := range names {
		n += min(c.journal.ended(name), 1)
	}
	return n
}

// awaitEnded waits until so many of the messages have ended. Many messages may take longer than
// one deadline, if they go one by one: it ends the case only after a deadline in which none has ended.
func (c *trial) awaitEnded(names []string, want int, missing string) {
	c.Helper()
	for ended := c.endedOf(names); ended < want; ended = c.endedOf(names) {
		c.await(func() bool { return c.endedOf(names) > ended }, "%s: %d of %d have, and no other follows", missing, ended, len(names))
	}
}

// exactly sees that each message was handled as often as its fate says, never
// twice at once, and was ended once.
func (c *trial) exactly(fates map[string]fate) {
	c.Helper()
	for name, f := range fates {
		if n := c.journal.ended(name); n != 1 {
			c.halt("message %q was ended by %s%s", name, plural(n, "settlement"), c.journal.storyOf(name))
		}
		calls := c.journal.callsOf(name)
		if want := len(f.fails) + 1; len(calls) != want {
			c.halt("message %q was handled %s, and should be %s", name, plural(len(calls), "time"), plural(want, "time")+c.journal.storyOf(name))
		}
		slices.SortFunc(calls, func(a, b call) int { return a.began.Compare(b.began) })
		for i := 1; i < len(calls); i++ {
			if calls[i].began.Before(calls[i-1].ended) {
				c.halt("message %q was with two handlers concurrently", name)
			}
		}
	}
}

func caseOneSettlement(c *trial) {
	spec := c.counted()
	spec.Delay = c.fixture.Delay
	for _, spec := range []Spec{spec, {Delay: spec.Delay}} {
		c.variant = "without a cap"
		if spec.MaxAttempts > 0 {
			c.variant = "with a cap"
		}
		c.open(spec)
		all := names(200)
		c.publish(all...)
		fates, dead := c.fates(all)
		for _, part := range []int{len(all) / 3, len(all)} {
			s := c.serve(setup{options: c.options(8), handler: c.work(fates)})
			c.awaitEnded(all, part, "not enough messages have ended")
			s.stop()
		}
		c.exactly(fates)
		if spec.DeadLetter {
			c.deadLetters(dead...)
		}
		c.remains(0)
	}
}

// maxEchoes is how often the case of two consumers begins anew: see [Fixture.Echoes].
const maxEchoes = 2

func caseTwoConsumers(c *trial) {
	spec := c.counted()
	spec.Delay = c.fixture.Delay
	for echoes := 0; ; echoes++ {
		c.open(spec)
		c.needs(c.queue.Second != nil, "Second")
		all := names(150)
		c.publish(all...)
		fates, dead := c.fates(all)
		var seen retries
		first := c.serve(setup{options: c.options(4), handler: seen.by(1, c.work(fates))})
		second := c.serve(setup{source: c.queue.Second, options: c.options(4), handler: seen.by(2, c.work(fates))})
		c.awaitEnded(all, len(all)/2, "half of the messages have not ended")
		first.stop()
		c.awaitEnded(all, len(all), "not every message has ended; the first consumer has stopped")
		second.stop()
		if name := seen.echo.Load(); name != nil && c.fixture.Echoes && echoes < maxEchoes {
			c.Logf("one retry of message %q came to both consumers; the case starts over%s", *name, c.journal.storyOf(*name))
			continue
		}
		c.exactly(fates)
		if spec.DeadLetter {
			c.deadLetters(dead...)
		}
		c.remains(0)
		return
	}
}

// retries keeps which consumer had which retry.
type retries struct {
	had  sync.Map               // retry: the consumer that had it first
	last sync.Map               // message name: the consumer that had its latest retry
	echo atomic.Pointer[string] // a message of which one retry came to two consumers
}

type retry struct {
	name    string
	attempt int
}

// by is the handler h of one consumer.
func (r *retries) by(consumer int, h settle.Handler) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if name := nameOf(d.Body); d.Attempt > 1 {
			if first, _ := r.had.LoadOrStore(retry{name, d.Attempt}, consumer); first != consumer {
				r.echo.Store(&name)
			}
			r.last.Store(name, consumer)
		} else if last, retried := r.last.Load(name); retried && last != consumer {
			r.echo.Store(&name) // the other consumer's ack has reset the broker's count
		}
		return h(ctx, d)
	}
}

// caseGoroutines goes through all that a session can see; what it left behind
// is looked for afterwards, as after every case.
func caseGoroutines(c *trial) {
	spec := c.counted()
	spec.Delay = c.fixture.Delay
	c.open(spec)
	for round := range 3 {
		all := names(20 * (round + 1))[20*round:]
		fates, _ := c.fates(all)
		c.publish(all...)
		s := c.serve(setup{options: c.options(8), handler: c.work(fates)})
		c.awaitEnded(all, len(all)/2, "half of the messages have not ended")
		if c.queue.Sever != nil {
			c.sever()
		}
		c.awaitEnded(all, len(all), "not every message has ended")
		s.stop()
	}
}
