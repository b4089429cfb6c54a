package rabbit

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file declares and checks the objects of DelayLevels, at the start of a session and while it
// runs. A confirm covers only a message's first level. If a later one is missing, the server keeps
// the message and notifies no client.

func (l DelayLevels) open(ctx context.Context, o *opening) error {
	t := l.topology(o.queue)
	if !o.declare {
		if err := o.decl.hasAll(ctx, o.name(), &t); err != nil {
			return o.nameSetting("Delay", err)
		}
		if err := o.inspectLevels(ctx, &t); err != nil {
			return err
		}
	}
	err := o.declareLevels(ctx, o.decl, &t)
	if err == nil {
		err = o.ensureBypass(ctx, o.decl, l)
	}
	if err != nil && ctx.Err() != nil && o.declare {
		return fmt.Errorf("%s: still declaring the %d quorum queues of DelayLevels; the next start continues with the missing ones: %w",
			o.name(), len(t.Queues), err)
	}
	return o.nameSetting("Delay", err)
}

// declareLevels declares t. Without DeclareTopology it declares only the bindings, which AMQP cannot
// check, and only if the user has the permissions.
func (s *settings) declareLevels(ctx context.Context, at *declarer, t *Topology) error {
	if !s.declare {
		t = &Topology{Bindings: t.Bindings}
	}
	err := at.topology(ctx, t)
	if isTopicDenial(err) && !s.state.topicsDenied.Swap(true) {
		s.reg.Logger.Warn("rabbit: topic permissions do not cover the delay levels", "queue", s.queue, "error", err, "hint",
			`the server may reject every retry; with OAuth 2, grant the read and write scopes as */*/*; otherwise allow all routing keys with set_topic_permissions`)
	}
	if !s.declare && isCode(err, amqp.AccessRefused) {
		return nil
	}
	return err
}

// isTopicDenial reports whether the user may use a topic exchange, but not with a routing key.
func isTopicDenial(err error) bool {
	reply, ok := errors.AsType[*amqp.Error](err)
	return ok && reply.Code == amqp.AccessRefused && strings.Contains(reply.Reason, "access to topic '")
}

// hasAll returns a ConfigError if a queue or exchange of t does not exist. It skips those that the
// user may not inspect.
func (d *declarer) hasAll(ctx context.Context, source string, t *Topology) error {
	for _, q := range t.Queues {
		if err := d.hasQueue(ctx, source, q.Name); err != nil && !isCode(err, amqp.AccessRefused) {
			return err
		}
	}
	for _, e := range t.Exchanges {
		if err := d.hasExchange(ctx, source, e.Name); err != nil && !isCode(err, amqp.AccessRefused) {
			return err
		}
	}
	return nil
}

// inspectLevels compares the arguments of levels that were declared elsewhere, before the first
// session. A wrong TTL or route is an error. Any other difference is a warning, because a policy may
// supply a missing argument.
func (o *opening) inspectLevels(ctx context.Context, t *Topology) error {
	if o.state.everOpened.Load() {
		return nil
	}
	const fix = `declare it as listed under "Declare delay levels yourself" in docs/rabbitmq.md`
	warned := make(map[string]bool)
	for _, q := range t.Queues {
		err := o.decl.compare(ctx, &q)
		if isCode(err, amqp.AccessRefused) {
			return nil
		}
		arg, how, differs := inequivalent(err)
		if !differs || arg == limitArgument { // no consumer returns messages to a level
			continue
		}
		reason := fmt.Sprintf("the wait queue %q has an unexpected %s (%s)", q.Name, arg, how)
		routes := arg == "x-message-ttl" || arg == "x-dead-letter-exchange" || arg == "x-dead-letter-routing-key"
		if routes && !strings.HasSuffix(how, "current is none") {
			return o.configError("Delay", reason, fix)
		}
		if !warned[arg] {
			warned[arg] = true
			o.warn("%s, so delayed messages may be lost; %s", reason, fix)
		}
	}
	return nil
}

const (
	levelsCheckInterval = time.Minute
	levelsCheckPause    = time.Second // the minimum, while copies fail
)

// watchLevels reports and redeclares deleted levels until the session ends.
func (c *consumer) watchLevels(ctx context.Context, l DelayLevels) {
	for ctxtime.Sleep(ctx, levelsCheckPause) {
		broken := false
		select {
		case <-time.After(levelsCheckInterval):
		case <-c.copies.targets.levelsBroken:
			broken = true
		case <-ctx.Done():
			return
		}
		c.repairLevels(ctx, l, broken)
	}
}

// repairLevels declares the levels again if an object is missing, or if they are known to be broken.
func (c *consumer) repairLevels(ctx context.Context, l DelayLevels, broken bool) {
	t := l.topology(c.policy.queue)
	ctx, cancel := context.WithTimeout(ctx, defaultDeclareWait)
	defer cancel()
	at := c.settings.declarer()
	defer at.close()
	if err := at.hasAll(ctx, c.settings.name(), &t); isCode(err, amqp.NotFound) {
		broken = true
		c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf(
			"rabbit: a delay level was deleted, possibly with messages; exclude wait queues from policies that set expires: %w", err)})
	}
	if !broken {
		return
	}
	side := c.settings.sideDeclarer()
	defer side.close()
	err := c.settings.declareLevels(ctx, side, &t)
	if err == nil {
		err = c.settings.ensureBypass(ctx, side, l)
	}
	if err != nil && isUnavailable(err) {
		c.copies.targets.markLevelsBroken() // the next check would not notice missing bindings
	}
}
