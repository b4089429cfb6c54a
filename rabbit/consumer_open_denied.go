package rabbit

import (
	"context"
	"errors"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file handles a start at which the user may not declare the source's topology.

// useOperatorsTopology checks the topology without declaring anything, after the server has denied a
// declaration. If it is complete, a source with only UseExisting continues.
func (o *opening) useOperatorsTopology(ctx context.Context, denied error) error {
	o.declare = false
	rejection, ok := errors.AsType[*settle.ConfigError](denied)
	if _, err := o.check(); err != nil || !ok {
		return denied
	}
	err := o.ensureTopology(ctx, nil)
	missing, ok := errors.AsType[*settle.ConfigError](err)
	switch {
	case ok && isCode(err, amqp.NotFound):
		if !o.deniedQueueExists(ctx, rejection) {
			return denied // it names what the user lacks to create the object
		}
		explained := *missing
		explained.Reason += ", and this user may not declare the topology"
		explained.Fix = "let an operator declare the source's Topology, or grant the configure permission on all of it"
		return &explained
	case o.mustExist:
		return err
	case err != nil:
		return denied
	}
	explained := *rejection
	explained.Fix = "set DeclareTopology to false, because the queues exist already; or " + rejection.Fix
	return &explained
}

// deniedQueueExists reports whether the server has denied access to a queue that it has.
func (o *opening) deniedQueueExists(ctx context.Context, denied error) bool {
	reply, ok := errors.AsType[*amqp.Error](denied)
	if !ok {
		return false
	}
	m := reDenied.FindStringSubmatch(reply.Reason)
	return m != nil && m[2] == "queue" && o.decl.hasQueue(ctx, o.name(), m[3]) == nil
}
