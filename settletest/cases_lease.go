package settletest

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// This file tests that a source renews the leases of its deliveries.

// leaseTries is how often caseLease runs before it fails. A busy machine can make a correct source
// miss a renewal, so each try doubles the lease. A source that does not renew fails at any length.
const leaseTries = 4

func caseLease(c *testCase) {
	lease := cmp.Or(c.fixture.Lease, defaultLease)
	for try := 1; ; try++ {
		err := c.outlastLease(lease)
		if err == nil {
			return
		}
		if try == leaseTries {
			c.fatal("a delivery was lost in each of %d tries, the last with a Spec.Lease of %v: %v. %s", try, lease, err, c.journal)
		}
		c.Logf("with a Spec.Lease of %v, %v; the case starts over", lease, err)
		lease *= 2
	}
}

// outlastLease blocks handlers for three leases, while idle workers compete for their messages. It
// returns the first sign of a lost delivery.
func (c *testCase) outlastLease(lease time.Duration) error {
	spec := c.countingSpec()
	spec.Lease = lease
	c.open(spec)
	all := names(3)
	sources := []settle.Source{c.queue.Source}
	if c.queue.Second != nil && !c.fixture.hasGap(RuleTwoConsumers) {
		sources = append(sources, c.queue.Second)
	}
	watch := &leaseWatch{journal: c.journal, wait: c.gate(), holder: make(chan int, 1), lost: make(chan error, 1)}
	services := make([]*service, len(sources))
	for i, source := range sources {
		services[i] = c.serve(serviceConfig{
			source:  source,
			options: c.options(len(all) + 1),
			handler: watch.handler(i),
			drain:   2*lease + c.fixture.Deadline,
		})
		services[i].awaitOpen()
	}
	c.publish(all...)
	c.await(func() bool { return len(watch.holder) > 0 }, "no handler is running")

	watch.runFor(lease)
	if len(services) > 1 && !c.fixture.hasGap(RuleDrainInFlight) {
		services[<-watch.holder].drain() // renewal must continue after Stop
	}
	watch.runFor(2 * lease)
	watch.wait.open()

	c.await(func() bool { return len(watch.lost) > 0 || c.allMayHaveEnded(all) }, "not every message was acknowledged")
	for _, s := range services {
		s.cancel()
	}
	for _, s := range services {
		s.stop()
	}
	return watch.result(all)
}

// leaseWatch provides the handlers of outlastLease, and collects what they observe.
type leaseWatch struct {
	journal *journal
	wait    *gate
	holder  chan int   // holds the index of the service that ran the first handler
	lost    chan error // holds the first sign of a lost delivery
}

// handler returns the handler of one service. It blocks until the gate opens or the delivery is lost.
func (w *leaseWatch) handler(service int) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		offer(w.holder, service)
		name := nameOf(d.Body)
		if w.journal.handled(name) > 1 {
			offer(w.lost, fmt.Errorf("message %q was redelivered to another handler", name))
			return settle.Ack()
		}
		stop := context.AfterFunc(ctx, func() {
			offer(w.lost, fmt.Errorf("the context of the handler of %q ended with %w", name, context.Cause(ctx)))
		})
		defer stop()
		w.wait.pass()
		return settle.Ack()
	}
}

// runFor lets the handlers run for d, or until a delivery is lost.
func (w *leaseWatch) runFor(d time.Duration) {
	select {
	case <-time.After(d):
	case err := <-w.lost:
		offer(w.lost, err) // keep it for result
	}
}

// result returns the first sign of a lost delivery, or nil. All services must have stopped.
func (w *leaseWatch) result(names []string) error {
	failedAck := func(s settle.Settled) bool { return s.Verdict.Action == settle.ActionAck && s.Err != nil }
	for _, name := range names {
		settled := w.journal.settlementsOf(name)
		if i := slices.IndexFunc(settled, failedAck); i >= 0 {
			return fmt.Errorf("the ack of %q failed with %w", name, settled[i].Err)
		}
	}
	select {
	case err := <-w.lost:
		return err
	default:
		return nil
	}
}

// offer sends v unless the channel is full.
func offer[T any](ch chan<- T, v T) {
	select {
	case ch <- v:
	default:
	}
}
