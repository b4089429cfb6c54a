package rabbit

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/outage"
)

// This file checks the policies of a session's queues. It runs in the background, so that a slow
// management API cannot fail a start.

const (
	policyCheckInterval = 5 * time.Minute
	policyRetryInterval = 15 * time.Second // delay levels may expire until their policy is known
)

var policyTask = outage.Task{Name: "reading RabbitMQ policies", Effect: "policies that lose messages are not detected", Once: true}

// shownQueue has the facts about the consumed queue that its policies can change.
type shownQueue struct {
	hasRoute bool // it has a dead-letter route whose target exists
	limit    int  // its delivery limit; negative if none
}

// noteShown records what the management API shows about the consumed queue.
func (c *consumer) noteShown(ctx context.Context, queues []managedQueue) error {
	i := slices.IndexFunc(queues, func(q managedQueue) bool { return q.Name == c.policy.queue })
	if i < 0 {
		return nil
	}
	c.settings.noteTimeouts(queues, c.ch.server)
	shown := &shownQueue{hasRoute: c.policy.declaresRoute, limit: queues[i].deliveryLimit(c.ch.server)}
	if route := queues[i].deadLetterRoute(); route != nil && !shown.hasRoute {
		at := c.settings.declarer()
		defer at.close()
		missing, err := at.missingTarget(ctx, route)
		if err != nil {
			return err
		}
		shown.hasRoute = missing == ""
	}
	c.policy.shown.Store(shown)
	return nil
}

// watchPolicies reports unsafe policies, and keeps delay levels from expiring, until the session ends.
func (c *consumer) watchPolicies(ctx context.Context, reporter *symptom.Reporter) {
	s := c.settings
	markRead := sync.OnceFunc(func() { close(c.policiesRead) })
	defer markRead()
	api := s.broker.management
	if api == nil || s.queueSettings.exclusive { // a broadcast queue is temporary by design
		return
	}
	defer reporter.Set()
	began := time.Now()
	used := usedQueues{consumed: s.queue, deadLetter: s.reg.DeadLetter, maxAttempts: s.reg.MaxAttempts, copiesRetries: s.counted()}
	_, used.handlerTimeout = s.handlerTimeout()
	used.server = c.ch.server
	var reported []backend.Risk
	var levels expiringLevels
	for ctx.Err() == nil {
		queues, risks, err := api.review(ctx, used)
		if err == nil {
			err = c.noteShown(ctx, queues)
		}
		markRead()
		api.health.Record(ctx, s.broker.logger, policyTask, err)
		pause := policyRetryInterval
		if err == nil {
			pause = policyCheckInterval
			var found []symptom.Finding
			for _, risk := range risks {
				found = append(found, symptom.Finding{Kind: symptom.Policy, Source: s.name(), Name: risk.Name, Since: began, Text: "The " + risk.Text + "."})
				if !slices.Contains(reported, risk) {
					c.notify(settle.Notice{Kind: settle.NoticeWeakened, Err: errors.New("rabbit: " + risk.Text)})
				}
			}
			reported = risks
			reporter.Set(found...)
			if _, ok := asLevels(s.delay); ok {
				levels.update(used, queues)
			}
		}
		c.keepLevelsAlive(ctx, &levels, time.Now().Add(pause))
	}
}
