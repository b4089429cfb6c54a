package rabbit

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/backend"
)

// This file finds the policies that can lose or strand the messages of a source.

// usedQueues describes the queues of one source.
type usedQueues struct {
	consumed      string
	deadLetter    string // may be empty
	maxAttempts   int    // 0 if there is no limit, or if it is unknown
	copiesRetries bool   // retries do not count toward the delivery limit; false if that is unknown

	handlerTimeout time.Duration // 0 if there is none, or if it is unknown
	server         version       // set with handlerTimeout
}

func (u usedQueues) isWaitQueue(name string) bool {
	return name != u.deadLetter && waitsFor(name) == u.consumed
}

func (u usedQueues) waitPattern() string {
	return regexp.QuoteMeta(u.consumed+waitSuffix) + `(\.[0-9]+s?)?`
}

// pattern returns a regular expression for all the queues.
func (u usedQueues) pattern() string {
	names := []string{regexp.QuoteMeta(u.consumed), regexp.QuoteMeta(u.consumed + crashSuffix), u.waitPattern()}
	if u.deadLetter != "" {
		names = append(names, regexp.QuoteMeta(u.deadLetter))
	}
	return strings.Join(names, "|")
}

// hazard is a harmful key of a queue's effective policy.
type hazard struct{ key, effect string }

// hazards judges the effective policy of q. consumed is the source's consumed queue.
func (u usedQueues) hazards(q, consumed *managedQueue) (all []hazard) {
	if q.Type == streamKind { // its retention is deliberate
		return nil
	}
	if q.limitedByPolicy("expires") {
		all = append(all, hazard{"expires", "deletes an unused queue with its messages"})
	}
	if after := q.consumerTimeout(u.server).after; q.Name == u.consumed && q.limitedByPolicy(timeoutKey) && 0 < after && after < u.handlerTimeout {
		all = append(all, hazard{timeoutKey, "redelivers running messages before the handler's timeout"})
	}
	all = append(all, overflowHazards(q)...)
	ttl := q.limitedByPolicy("message-ttl")
	limited := q.Type == Quorum.String() && q.limitedByPolicy("delivery-limit")
	forwards := q.has("dead-letter-exchange")
	switch {
	case u.isWaitQueue(q.Name):
		if ttl {
			all = append(all, hazard{"message-ttl", "ends delays early"})
		}
		const key = "dead-letter-routing-key"
		if strings.HasSuffix(q.Name, "s") && q.Effective[key] != nil && q.Arguments["x-"+key] == nil && q.Name != levelName(u.consumed, 0) {
			all = append(all, hazard{key, "misroutes messages between the delay levels"})
		}
		return all
	case q.Name == u.consumed && forwards:
		if effect := u.deliveryLimitEffect(q); limited && effect != "" {
			all = append(all, hazard{"delivery-limit", effect})
		}
		return all
	case q.Name == u.deadLetter && !forwards:
		// A TTL is deliberate retention, unless the consumed queue has it too.
		own, _ := q.Effective.limit("message-ttl")
		shared, ok := consumed.Effective.limit("message-ttl")
		ttl = ttl && ok && own == shared
	}
	if ttl {
		all = append(all, hazard{"message-ttl", "removes messages that wait too long"})
	}
	if limited {
		all = append(all, hazard{"delivery-limit", "removes messages that are requeued too often"})
	}
	return all
}

// safeDeliveryLimit is the lowest delivery limit that the app's search for a crashing message does
// not reach.
const safeDeliveryLimit = 6

// deliveryLimitEffect describes the harm of the consumed queue's delivery limit, or returns "".
func (u usedQueues) deliveryLimitEffect(q *managedQueue) string {
	limit, _ := q.limit("delivery-limit")
	declared, _ := q.Arguments.limit(limitArgument)
	attempts := int64(u.maxAttempts)
	copiesRetries := u.copiesRetries
	if attempts == 0 { // Depth does not know the options, but the declared limit reflects them
		attempts = declared + 1
		copiesRetries = copiesRetries || declared >= spareDeliveries
	}
	switch {
	case copiesRetries && limit < safeDeliveryLimit:
		return "lets a few crashes dead-letter healthy messages"
	case !copiesRetries && limit+1 < attempts:
		return "dead-letters messages before their last attempt"
	}
	return ""
}

func overflowHazards(q *managedQueue) (all []hazard) {
	if !q.dropsHead() {
		return nil
	}
	const drops = "drops the oldest messages of a full queue"
	for _, key := range []string{"max-length", "max-length-bytes"} {
		if q.limitedByPolicy(key) {
			all = append(all, hazard{key, drops})
		} else if q.has(key) && q.overflowByPolicy() {
			all = append(all, hazard{"overflow", drops})
		}
	}
	if q.overflowByPolicy() && q.Arguments["x-dead-letter-strategy"] == "at-least-once" {
		all = append(all, hazard{"overflow", "makes dead-lettering at-most-once"})
	}
	return all
}

// risks returns one risk for each policy that harms any of the queues. Its pattern excludes only the
// harmed queues, because another may depend on the policy, for example for its dead-letter exchange.
func (u usedQueues) risks(queues []managedQueue, policies []serverPolicy) (all []backend.Risk) {
	var consumed managedQueue
	if i := slices.IndexFunc(queues, func(q managedQueue) bool { return q.Name == u.consumed }); i >= 0 {
		consumed = queues[i]
	}
	for _, p := range policies {
		var effects, names, patterns []string
		for _, q := range queues {
			name := q.Name
			pattern := regexp.QuoteMeta(name)
			if u.isWaitQueue(name) {
				name = u.consumed + waitSuffix + "*"
				pattern = u.waitPattern()
			}
			for _, h := range u.hazards(&q, &consumed) {
				if q.getsFrom(&p, h.key) {
					effects = append(effects, h.key+" "+h.effect)
					names = append(names, name)
					patterns = append(patterns, pattern)
				}
			}
		}
		if len(effects) == 0 {
			continue
		}
		label := fmt.Sprintf("policy %q", p.Name)
		if p.operator {
			label = "operator " + label
		}
		all = append(all, backend.Risk{Name: label, Text: fmt.Sprintf(
			"%s is unsafe for %s: %s; to exclude these queues, change its pattern to '^(?!(%s)$).*(%s)'",
			label, joinDistinct(names, ", "), joinDistinct(effects, ", and "), joinDistinct(patterns, "|"), p.Pattern)})
	}
	return all
}

func joinDistinct(items []string, separator string) string {
	slices.Sort(items)
	return strings.Join(slices.Compact(items), separator)
}

// review reads the queues of a source, and returns them with the risks of their policies.
func (m *management) review(ctx context.Context, u usedQueues) ([]managedQueue, []backend.Risk, error) {
	ctx, cancel := managementContext(ctx)
	defer cancel()
	queues, err := m.queues(ctx, u.pattern())
	if err != nil {
		return nil, nil, err
	}
	policies, err := m.policies(ctx)
	if err != nil {
		return nil, nil, err
	}
	return queues, u.risks(queues, policies), nil
}

// riskReader returns the function for backend.DepthDetails.Risks, or nil without the management API.
func (b *Broker) riskReader(queue, deadLetter string) func(context.Context) ([]backend.Risk, error) {
	if b.management == nil {
		return nil
	}
	return func(ctx context.Context) ([]backend.Risk, error) {
		_, risks, err := b.management.review(ctx, usedQueues{consumed: queue, deadLetter: deadLetter})
		return risks, err
	}
}
