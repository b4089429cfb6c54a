package rabbit

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file opens a session: it declares or checks what the session needs on
// the server, and begins to consume.

// consumerTag names the consumer of a session's channel; a number follows on those after the first.
const consumerTag = "settle"

// opening is a session that is being opened.
type opening struct {
	*settings
	at       *declarer // the session consumes on the channel that is left of it
	warnings []string  // told once the session is open
}

// open opens a session.
func open(ctx context.Context, s settings) (settle.Consumer, error) {
	queue, err := s.check()
	if err != nil {
		return nil, err
	}
	o := &opening{settings: &s, at: s.declarer()}
	c, err := o.session(ctx, queue)
	if err != nil {
		if o.at.ch != nil {
			closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), openGrace)
			defer cancel()
			_ = o.at.ch.close(closing) // gone or not, nothing of it is used any more
		}
		return nil, err
	}
	if c.copies.usesWaitQueue {
		if !s.delay.(WaitQueue).PerDelay {
			s.memory.noteWait(s.queue + waitSuffix) // somebody may have left messages there
		}
		c.beside.start(c.keepWaits)
	}
	o.weakened(queue)
	s.memory.seen.Store(true)
	return c, nil
}

// session begins to consume once all is there.
func (o *opening) session(ctx context.Context, queue *Queue) (*consumer, error) {
	if _, err := o.at.channel(ctx); err != nil {
		return nil, fmt.Errorf("%s: %w", o.name(), err)
	}
	if err := o.topology(ctx, queue); err != nil {
		return nil, err
	}
	if err := o.look(ctx); err != nil {
		return nil, err
	}
	ch, err := o.at.channel(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", o.name(), err)
	}
	c := newConsumer(o.settings, ch)
	err = o.consume(ctx, c)
	if err == nil && !o.broker.start(c.watch) {
		err = closedError()
	}
	if err != nil {
		c.beside.end()
		return nil, err
	}
	return c, nil
}

// declarer declares on the connection that consumes.
func (s *settings) declarer() *declarer { return s.remembered(s.broker.declarer(s.broker.consuming)) }

// topology declares everything, or checks that everything is there. The
// dead-letter queue is first, so that nothing is ever dead-lettered to nowhere.
func (o *opening) topology(ctx context.Context, queue *Queue) error {
	if err := o.pace.supported(o.settings, o.at.ch.server); err != nil {
		return err
	}
	if err := o.deadLetter(ctx); err != nil {
		return err
	}
	if !o.declare {
		if err := o.find(ctx, "Queue", o.queue); err != nil {
			return err
		}
	} else {
		deliveries, err := o.at.limitedQueue(ctx, queue)
		if err != nil {
			return o.refused("Queue", err)
		}
		o.has = deliveries
		for _, b := range o.bindings {
			b.Queue = o.queue
			if err := o.at.binding(ctx, &b); err != nil {
				return o.refused("Bindings", err)
			}
		}
	}
	if o.inProcess() {
		return nil
	}
	return o.delay.open(ctx, o)
}

// deadLetter sees to it that the dead-letter queue is there. One that exists is taken
// as it is.
func (o *opening) deadLetter(ctx context.Context) error {
	if o.reg.DeadLetter == "" {
		return nil
	}
	return o.refused("DeadLetter", o.haveDeadLetter(ctx, o.at))
}

// haveDeadLetter checks that the dead-letter queue is there and, with DeclareTopology,
// declares it if it is not.
func (s *settings) haveDeadLetter(ctx context.Context, at *declarer) error {
	if s.declare {
		return at.queue(ctx, s.deadLetterQueue())
	}
	return at.hasQueue(ctx, s.name(), s.reg.DeadLetter)
}

// find checks that a queue is there.
func (o *opening) find(ctx context.Context, setting, name string) error {
	return o.refused(setting, o.at.hasQueue(ctx, o.name(), name))
}

// refused names the setting in a refusal that does not. What is missing and was there once may come back.
func (o *opening) refused(setting string, err error) error {
	var config *settle.ConfigError
	if !errors.As(err, &config) {
		return err
	}
	absent := isCode(err, amqp.NotFound)
	named := *config
	named.MayPass = named.MayPass || absent && o.memory.seen.Load()
	if arg, how, ok := inequivalent(err); ok && arg == limitArgument && o.capped() {
		named.Setting = "MaxAttempts"
		named.Reason = fmt.Sprintf("MaxAttempts %d needs x-delivery-limit %d, but the queue exists with another limit (%s)", o.reg.MaxAttempts, o.reg.MaxAttempts-1, how)
		named.Fix = "set MaxAttempts to the queue's limit plus one; or drain and delete the queue; or use another queue name"
	}
	if absent && !o.declare {
		named.Fix = "declare it, or set DeclareTopology"
	}
	if named.Setting == "" {
		named.Setting = setting
	}
	return &named
}

// consume begins to consume.
func (o *opening) consume(ctx context.Context, c *consumer) error {
	err := c.ch.do(ctx, func(ch *amqp.Channel) error {
		c.life.serverCancel = ch.NotifyCancel(make(chan string, 1))
		return c.subscribe(ch)
	})
	var reply *amqp.Error
	if errors.As(err, &reply) && strings.HasSuffix(reply.Reason, "in exclusive use") {
		// Another consumer has the queue for itself, for now.
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	return o.refused("Queue", declareError(o.name(), "consuming queue "+strconv.Quote(o.queue), err))
}

// weakened tells, once, what is not as safe as it looks and what was not checked. queue is the consumed one as it was declared here; nil: it was not.
func (o *opening) weakened(queue *Queue) {
	tell := func(text string) {
		o.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errors.New(text)})
	}
	if f := o.memory.news(); f != nil {
		o.weakQueue(f, tell)
	}
	if o.memory.seen.Load() {
		return
	}
	if !o.declare {
		o.reg.Logger.Info("rabbit: queues exist; some arguments are unchecked without DeclareTopology")
	} else if queue.Overflow == DropHead && (queue.MaxLength > 0 || queue.MaxBytes > 0) {
		tell("rabbit: " + dropsWork + "; set Overflow: rabbit.RejectPublish in Settings")
	}
	for _, text := range o.warnings {
		tell(text)
	}
	if o.reg.MaxAttempts > 0 && o.reg.DeadLetter == "" {
		tell("rabbit: MaxAttempts is set without DeadLetter: a message at the attempt limit is dropped, unless the queue has a dead-letter exchange")
	}
	if o.single() && o.isQuorum() && !o.at.ch.server.atLeast(4, 3) {
		tell(errHandoverCounts.Error())
	}
	if o.place() == settle.NoDelay {
		tell("rabbit: NoDelay is set: RetryAfter retries immediately")
	}
	if most := o.timeout(); o.reg.Timeout > most && o.timesOut(o.at.ch.server) {
		tell(fmt.Sprintf("rabbit: Timeout (%v) exceeds ConsumerTimeout (%v): the server ends the session of a handler that runs that long, and may redeliver its message indefinitely; lower Timeout, or raise both consumer_timeout on the server and ConsumerTimeout", o.reg.Timeout, most))
	}
}

// dropsWork is what the bound of a queue means for those who consume it.
const dropsWork = "the queue has a maximum length and drops its oldest message when full, including retried and released messages"

// weakQueue tells what is not safe about a queue that was declared elsewhere.
func (o *opening) weakQueue(f *facts, tell func(string)) {
	if ends := f.ends(); ends != "" {
		tell("rabbit: the queue " + ends)
	}
	if by := f.drops(); by != "" {
		tell("rabbit: " + dropsWork + "; declare it with x-overflow reject-publish in addition to " + by)
	}
	if other := o.otherKind(o.at.ch.server); other != nil {
		tell(other.Error())
	} else if o.isQuorum() && o.at.ch.server.atLeast(4, 0) && !(f.limited && (f.deadLetter != nil || f.limit != noLimit)) {
		tell("rabbit: the quorum queue was declared elsewhere: " + o.serversLimit() + "; set DeclareTopology, or declare it with x-delivery-limit -1 or a dead-letter exchange")
	}
}
