package settletest

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// The cases of a deploy: consumers stop and start while the queue has a backlog.

const (
	restarts = 25  // more than RabbitMQ's default delivery limit
	backlog  = 100 // more than a consumer prefetches by default
)

func caseRestarts(c *trial) {
	c.open(c.countedTo(1))
	all := names(backlog)
	c.publish(all...)
	for i := range restarts {
		wait := c.gate()
		s := c.serve(setup{handler: func(context.Context, *settle.Delivery) settle.Outcome {
			wait.pass()
			return settle.Ack()
		}})
		c.await(func() bool { return c.journal.working() > 0 }, "no message was delivered after %s", plural(i, "restart"))
		s.drain()
		wait.open()
		s.stop()
	}
	s := c.serve(setup{options: c.options(8), handler: ack})
	c.await(func() bool { return c.journal.allEnded(all) }, "messages are missing after %d restarts", restarts)
	s.stop()
	c.times(1, all...)
	if !c.fixture.gap(RuleAttempt) {
		c.firstAttempts(all)
	}
	if c.spec.DeadLetter && c.queue.DeadLetters != nil {
		c.deadLetters()
	}
	c.remains(0)
}

// firstAttempts checks that each message was handled as its first attempt.
func (c *trial) firstAttempts(names []string) {
	c.Helper()
	for _, name := range names {
		if got := c.journal.attempts(name); !slices.Equal(got, []int{1}) {
			c.halt("message %q was handled with the attempts %v, and no handler had failed", name, got)
		}
	}
}

func caseHandover(c *trial) {
	if len(c.fixture.Ordered) == 0 {
		c.Skip("Fixture.Ordered is empty: the source promises no order")
	}
	for _, kind := range slices.Sorted(maps.Keys(c.fixture.Ordered)) {
		c.variant = kind
		c.fixture.New = c.fixture.Ordered[kind]
		c.handover()
	}
}

// handover replaces the working consumer twice while its handler runs: by a stop, then by a pause.
func (c *trial) handover() {
	c.open(c.counted())
	c.needs(c.queue.Second != nil, "Second")
	all := names(backlog)
	msgs := make([]settle.Message, len(all))
	for i, name := range all {
		msgs[i] = settle.Message{Key: "account-1", Body: body(name)}
	}
	c.send(msgs...)

	stopAt, pauseAt := c.gate(), c.gate()
	gates := map[string]*gate{all[2]: stopAt, all[5]: pauseAt}
	sources := [2]settle.Source{c.queue.Source, c.queue.Second}
	var services [2]*service
	start := func(i int) {
		services[i] = c.serve(setup{source: sources[i], handler: func(_ context.Context, d *settle.Delivery) settle.Outcome {
			if g := gates[nameOf(d.Body)]; g != nil {
				g.pass()
			}
			return settle.Ack()
		}})
		services[i].opened()
	}
	// reach waits until the handler of the nth message blocks.
	reach := func(n int) {
		c.await(func() bool { return c.journal.count() > n }, "message %q was not delivered", all[n])
		c.inOrder(all[:n+1])
	}
	// linger gives the other consumer time to start a message that it must not get yet.
	linger := func(n int) {
		until := time.Now().Add(c.fixture.Delay)
		c.within(func() bool { return c.journal.count() > n+1 || time.Now().After(until) })
		c.inOrder(all[:n+1])
	}

	start(0)
	reach(2)
	start(1)
	services[0].drain()
	linger(2)
	stopAt.open()
	services[0].stop()

	reach(5)
	start(0)
	paused := services[1].pause()
	linger(5)
	pauseAt.open()
	paused()

	c.await(func() bool { return c.journal.allEnded(all) }, "the remaining consumer did not handle the backlog")
	services[0].stop()
	services[1].stop()
	c.inOrder(all)
	if !c.fixture.gap(RuleAttempt) && !c.fixture.HandoverCounts {
		c.firstAttempts(all)
	}
	c.remains(0)
}

// inOrder checks that exactly these messages were handled so far, in this order and one at a time.
func (c *trial) inOrder(want []string) {
	c.Helper()
	var got []string
	peak := read(c.journal, func(j *journal) int {
		for _, k := range j.calls {
			got = append(got, k.name)
		}
		return j.peak
	})
	if peak > 1 {
		c.halt("%d handlers ran concurrently; they started with %q", peak, got)
	}
	if !slices.Equal(got, want) {
		c.halt("the messages were handled in the order %q", got)
	}
}
