package kafka

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// observed returns s with callbacks that add an event for each partition.
func observed(s Subscription, name string, seen *events) Subscription {
	report := func(verb string) func(context.Context, []Assignment) {
		return func(_ context.Context, partitions []Assignment) {
			for _, a := range partitions {
				seen.add("%s %s %d@%d lost=%v", name, verb, a.Partition, a.Offset, a.Lost)
			}
		}
	}
	s.OnAssigned = report("gains")
	s.OnRevoked = report("gives up")
	return s
}

func TestCallbacks_EncloseTheHandlersOfAnAssignment(t *testing.T) {
	bothProtocols(t, func(t *testing.T, c *cluster, protocol Protocol) {
		s := c.subscription(2)
		s.Protocol = protocol
		c.fill(s.Topic, 0, 0, 1)
		c.fill(s.Topic, 1, 0, 1)
		var seen events
		slow := newGate()
		defer slow.open()
		first := c.serve(observed(s, "a", &seen), settle.Options{Workers: 2}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
			seen.add("handler")
			return slow.acknowledge(ctx, d)
		})
		seen.await(c, 4)
		c.serve(observed(s, "b", &seen), settle.Options{}, acknowledge)
		moved := first.awaitRevocation()
		slow.open()
		seen.await(c, 6)
		first.stop()
		want := []string{"a gains 0@0 lost=false", "a gains 1@0 lost=false", "handler", "handler"}
		for _, partition := range []int32{moved, 1 - moved} {
			want = append(want, fmt.Sprintf("a gives up %d@1 lost=false", partition), fmt.Sprintf("b gains %d@1 lost=false", partition))
		}
		assert.Equal(t, want, seen.await(c, 8))
	})
}

func TestCallbacks_ReportALostSession(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	var seen events
	v := c.serve(observed(c.subscription(1), "a", &seen), settle.Options{}, acknowledge)
	seen.await(c, 1)
	c.removeMember(v.source.session())
	assert.Equal(t, []string{"a gains 0@0 lost=false", "a gives up 0@0 lost=true", "a gains 0@0 lost=false"}, seen.await(c, 3))
}

func TestCallbacks_HangOrPanicIsLogged(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	s := c.subscription(1)
	s.RebalanceTimeout = 3 * time.Second
	s.OnAssigned = func(context.Context, []Assignment) { <-t.Context().Done() }
	s.OnRevoked = func(context.Context, []Assignment) { panic("boom") }
	c.fill(s.Topic, 0, 0, 1)
	v := c.serve(s, settle.Options{}, acknowledge)
	v.awaitCalls(1)
	assert.Contains(t, v.logged(), "Subscription.OnAssigned did not return")
	v.stop()
	assert.Contains(t, v.logged(), "Subscription.OnRevoked panicked")
}
