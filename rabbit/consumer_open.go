package rabbit

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/symptom"
)

// This file opens a session: it declares or checks the topology, and starts to consume.

// consumerTag names a session's first consumer. Later ones get a numeric suffix.
const consumerTag = "settle"

// opening is the state of one Open call.
type opening struct {
	*settings
	decl     *declarer // the session takes over its last channel
	warnings []string  // reported once the session is open
}

func open(ctx context.Context, s settings) (settle.Consumer, error) {
	queue, err := s.check()
	if err != nil {
		return nil, err
	}
	o := &opening{settings: &s, decl: s.declarer()}
	c, err := o.session(ctx, queue)
	if err != nil {
		if o.decl.ch != nil {
			closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), shortTimeout)
			defer cancel()
			_ = o.decl.ch.close(closing) // the channel is not used again either way
		}
		return nil, err
	}
	if c.copies.usesWaitQueue {
		if !s.delay.(WaitQueue).PerDelay {
			s.state.noteWait(s.queue + waitSuffix) // an earlier process may have left messages there
		}
		c.background.start(c.keepWaitQueuesAlive)
	}
	if l, ok := asLevels(s.delay); ok {
		c.background.start(func(ctx context.Context) { c.watchLevels(ctx, l) })
	}
	reporter := symptom.NewReporter(ctx)
	c.background.start(func(ctx context.Context) { c.watchPolicies(ctx, reporter) })
	o.reportWarnings()
	s.state.everOpened.Store(true)
	return c, nil
}

// session checks the topology and starts the consumer.
func (o *opening) session(ctx context.Context, queue *Queue) (*consumer, error) {
	if _, err := o.decl.channel(ctx); err != nil {
		return nil, fmt.Errorf("%s: %w", o.name(), err)
	}
	err := o.ensureTopology(ctx, queue)
	if o.declare && !o.queueSettings.exclusive && isCode(err, amqp.AccessRefused) {
		err = o.useOperatorsTopology(ctx, err)
	}
	if err != nil {
		return nil, err
	}
	if err := o.inspect(ctx); err != nil {
		return nil, err
	}
	if err := o.findFallback(ctx); err != nil {
		return nil, err
	}
	ch, err := o.decl.channel(ctx)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", o.name(), err)
	}
	c := newConsumer(o.settings, ch)
	err = o.openMarker(ctx, c)
	if err == nil {
		err = o.consume(ctx, c)
	}
	if err == nil && !o.broker.start(c.watch) {
		err = closedError()
	}
	if err != nil {
		c.background.cancel()
		if c.marker != nil {
			c.marker.close(ctx)
		}
		return nil, err
	}
	return c, nil
}

// declarer returns a declarer on the consuming connection.
func (s *settings) declarer() *declarer { return s.remembered(s.broker.declarer(s.broker.consuming)) }

// ensureTopology declares the source's topology, or checks that it exists. The dead-letter queue
// comes first, so that no dead letter lacks a destination.
func (o *opening) ensureTopology(ctx context.Context, queue *Queue) error {
	if err := o.delayedRetry.supported(o.settings, o.decl.ch.server); err != nil {
		return err
	}
	if err := o.deadLetter(ctx); err != nil {
		return err
	}
	if !o.createsQueue() {
		if err := o.requireQueue(ctx, "Queue", o.queue); err != nil {
			return err
		}
	} else {
		deliveries, err := o.decl.limitedQueue(ctx, queue)
		if _, _, differs := inequivalent(err); differs && o.useExisting {
			err = nil // another client has just created it
		}
		if err != nil {
			return o.nameSetting("Queue", err)
		}
		o.maxDeliveries = deliveries
		for _, b := range o.bindings {
			b.Queue = o.queue
			if err := o.decl.binding(ctx, &b); err != nil {
				return o.nameSetting("Bindings", err)
			}
		}
	}
	if err := o.ensureCrashQueue(ctx); err != nil {
		return err
	}
	if o.inProcess() {
		return nil
	}
	return o.delay.open(ctx, o)
}

// toleratingDown returns err, unless it says that a queue alongside the source is down, as a classic
// queue is with its node. The server then nacks the copies for that queue, and other messages continue.
func (o *opening) toleratingDown(queue string, err error) error {
	if !isQueueDown(err) {
		return err
	}
	o.warn("the queue %q is down, so its arguments are unchecked and the messages for it wait; start its node", queue)
	return nil
}

// deadLetter ensures the dead-letter queue, if the options name one.
func (o *opening) deadLetter(ctx context.Context) error {
	if o.reg.DeadLetter == "" {
		return nil
	}
	return o.nameSetting("DeadLetter", o.toleratingDown(o.reg.DeadLetter, o.ensureDeadLetter(ctx, o.decl)))
}

// ensureDeadLetter checks that the dead-letter queue exists. With DeclareTopology it declares a
// missing queue, and accepts an existing one as it is.
func (s *settings) ensureDeadLetter(ctx context.Context, at *declarer) error {
	if s.declare {
		return at.queue(ctx, s.deadLetterQueue())
	}
	return at.hasQueue(ctx, s.name(), s.reg.DeadLetter)
}

// requireQueue checks that a queue exists.
func (o *opening) requireQueue(ctx context.Context, setting, name string) error {
	return o.nameSetting(setting, o.decl.hasQueue(ctx, o.name(), name))
}

// nameSetting adds the responsible setting and a fix to a ConfigError. A missing object is a
// temporary error if an earlier session was open, because the object may be declared again.
func (o *opening) nameSetting(setting string, err error) error {
	var config *settle.ConfigError
	if !errors.As(err, &config) {
		return err
	}
	absent := isCode(err, amqp.NotFound)
	named := *config
	named.Transient = named.Transient || absent && o.state.everOpened.Load()
	arg, how, differs := inequivalent(err)
	if differs && arg == limitArgument && o.serverLimited() {
		named.Setting = "MaxAttempts"
		named.Reason = fmt.Sprintf("MaxAttempts %d needs x-delivery-limit %d, but the queue exists with another limit (%s)", o.reg.MaxAttempts, o.reg.MaxAttempts-1, how)
		named.Fix = "set MaxAttempts to the queue's limit plus one; or drain and delete the queue; or use another queue name"
	}
	if differs && setting == "Queue" && o.quorum && !lacksOverflow(err) {
		named.Fix = "set UseExisting to consume the queue as it is; or " + named.Fix
	}
	if absent && !o.createsQueue() {
		named.Fix = "declare it, or set DeclareTopology"
	}
	if named.Setting == "" {
		named.Setting = setting
	}
	return &named
}

func (o *opening) consume(ctx context.Context, c *consumer) error {
	err := c.ch.do(ctx, func(ch *amqp.Channel) error {
		c.life.serverCancel = ch.NotifyCancel(make(chan string, 1))
		return c.subscribe(ch)
	})
	if reply, ok := errors.AsType[*amqp.Error](err); ok && strings.HasSuffix(reply.Reason, "in exclusive use") {
		// Another consumer has exclusive use of the queue, which may end.
		return fmt.Errorf("%s: %w", o.name(), err)
	}
	return o.nameSetting("Queue", declareError(o.name(), "consuming queue "+strconv.Quote(o.queue), err))
}

// reportWarnings reports unsafe and unchecked settings, each only once.
func (o *opening) reportWarnings() {
	report := func(text string) {
		o.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errors.New(text)})
	}
	if f := o.state.unreported(); f != nil {
		o.reportUnsafeQueue(f, report)
	}
	if o.state.everOpened.Load() {
		return
	}
	if !o.declare {
		o.reg.Logger.Info("rabbit: queues exist; some arguments are unchecked without DeclareTopology")
	}
	for _, text := range o.warnings {
		report(text)
	}
	if o.singleActive() && o.isQuorum() && !o.decl.ch.server.atLeast(4, 3) {
		report(errHandoverCounts.Error())
	}
	if o.delayPlace() == settle.NoDelay {
		report("rabbit: NoDelay is set: RetryAfter retries immediately")
	}
}

// dropHeadWarning describes a length limit with the overflow behaviour drop-head.
const dropHeadWarning = "the queue has a maximum length and drops its oldest message when full, including retried and released messages"

// reportUnsafeQueue reports the unsafe arguments of a queue that was declared elsewhere.
func (o *opening) reportUnsafeQueue(f *queueInfo, report func(string)) {
	if ends := f.lifetimeWarning(); ends != "" {
		report("rabbit: the queue " + ends)
	}
	if by := f.dropHeadLimit(); by != "" && o.queueSettings.Overflow != DropHead {
		report("rabbit: " + dropHeadWarning + "; declare it with x-overflow reject-publish in addition to " + by)
	}
	if other := o.typeMismatch(); other != nil && !o.useExisting {
		report(other.Error())
	}
}
