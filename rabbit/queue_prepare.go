package rabbit

import (
	"context"
	"fmt"
	"regexp"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// Prepare declares what a consumer with these options would declare, so that [QuorumQueue.Publish] works
// before one has run. In an app, call the app's Prepare, which supplies the options and waits for an
// unavailable server. The Broker repeats the declarations after each reconnect.
//
// If the user may not declare, Prepare checks that the queue and its wait queues exist. A source with
// UseExisting and without Settings or Bindings then also consumes them without the configure permission.
//
// A [*settle.ConfigError] names the setting or permission to fix. After any other error, call it again.
func (q *QuorumQueue) Prepare(ctx context.Context, o settle.Options) error {
	s := q.settings(forOptions(q, o))
	queue, err := s.check()
	if err != nil {
		return err
	}
	s.reg.Logger = q.Broker.logger
	preparing := &opening{settings: &s, decl: s.declarer()}
	defer preparing.decl.close()
	if _, err := preparing.decl.channel(ctx); err != nil {
		return fmt.Errorf("%s: %w", s.name(), err)
	}
	err = preparing.ensureTopology(ctx, queue)
	if !isCode(err, amqp.AccessRefused) {
		return err
	}
	if err := preparing.checkOperatorsQueues(ctx, err); err != nil {
		return err
	}
	s.mustExist = true
	_, needsDeclaration := s.check() // Settings and Bindings do
	q.state.declaredByOperator.Store(q.UseExisting && needsDeclaration == nil)
	return nil
}

// plainWord matches a name that needs no quotes in a command.
var plainWord = regexp.MustCompile(`^\w[\w.:/-]*$`)

// checkOperatorsQueues checks the queues that a publish needs, after the server has denied a
// declaration. If one is missing, it returns denied with another fix. A user who may only publish cannot
// inspect them, but the server returns a message for a missing queue.
func (o *opening) checkOperatorsQueues(ctx context.Context, denied error) error {
	needed := Topology{Queues: []Queue{{Name: o.queue}}}
	if l, ok := asLevels(o.delay); ok {
		needed.Queues = append(needed.Queues, l.topology(o.queue).Queues...)
	}
	err := o.decl.hasAll(ctx, o.name(), &needed)
	if isCode(err, amqp.NotFound) {
		argument := "QUEUE"
		if plainWord.MatchString(o.queue) {
			argument = o.queue
		}
		return fmt.Errorf(`%w; or have an operator import the output of "settle definitions %s"`, denied, argument)
	}
	return err
}
