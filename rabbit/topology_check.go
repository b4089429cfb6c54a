package rabbit

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/headers"
	"github.com/settlemq/settle/internal/hook"
)

// This file validates a topology without the server. It rejects declarations that the server would
// reject, and those that it would accept although they lose messages.

// maxMillis is the server's bound on times, ten years, as measured on 4.3 and 3.10.
const maxMillis = 10 * 365 * 24 * 3600 * 1000

// problems collects the validation errors of one object.
type problems struct {
	source string
	errs   []error
}

func (r *problems) add(setting, reason, fix string) {
	r.errs = append(r.errs, &settle.ConfigError{Source: r.source, Setting: setting, Reason: reason, Fix: fix})
}

func (r *problems) name(setting, name string) {
	switch {
	case name == "":
		r.add(setting, "is empty", "set a name")
	case len(name) > maxShort:
		r.add(setting, fmt.Sprintf("too long: %d bytes, the AMQP limit is %d", len(name), maxShort), "shorten it")
	}
}

func (r *problems) millis(setting string, d time.Duration) {
	switch {
	case d < 0:
		r.add(setting, fmt.Sprintf("%v is negative", d), "use zero for none, or a positive duration")
	case d%time.Millisecond != 0:
		r.add(setting, fmt.Sprintf("%v is not a whole number of milliseconds", d), "round it")
	case d.Milliseconds() > maxMillis:
		r.add(setting, fmt.Sprintf("must be at most %v", maxMillis*time.Millisecond), "lower it, or use zero for no limit")
	}
}

// check validates the exchange in isolation.
func (e *Exchange) check() []error {
	r := problems{source: fmt.Sprintf("rabbit: exchange %q", e.Name)}
	r.name("Name", e.Name)
	if e.Kind == "" {
		r.add(hook.SettingKind, "is empty", "use rabbit.Direct, Fanout, Topic or Headers, or a plugin's kind")
	}
	if e.Alternate != "" && e.Alternate == e.Name {
		r.add("Alternate", "names the exchange itself, so unroutable messages would be dropped silently", "name another exchange")
	}
	if _, both := e.Arguments["alternate-exchange"]; both {
		r.add("Arguments", "alternate-exchange has a dedicated field", "use Alternate")
	}
	r.arguments(e.Arguments)
	return r.errs
}

// queueFields are the arguments that have a field in Queue.
var queueFields = map[string]string{
	"x-queue-type":              hook.SettingKind,
	"x-message-ttl":             "TTL",
	"x-expires":                 "Expires",
	"x-max-length":              "MaxLength",
	"x-max-length-bytes":        "MaxBytes",
	"x-overflow":                "Overflow",
	"x-dead-letter-exchange":    "DeadLetter",
	"x-dead-letter-routing-key": "DeadLetter.Key",
	"x-dead-letter-strategy":    "DeadLetter.AtLeastOnce",
	"x-single-active-consumer":  "SingleActiveConsumer",
	"x-max-priority":            "MaxPriority",
	"x-delivery-limit":          "MaxDeliveries",
}

// check validates the queue in isolation.
func (q *Queue) check() []error {
	r := problems{source: fmt.Sprintf("rabbit: queue %q", q.Name)}
	r.name("Name", q.Name)
	r.millis("TTL", q.TTL)
	r.millis("Expires", q.Expires)
	for setting, n := range map[string]int64{"MaxLength": q.MaxLength, "MaxBytes": q.MaxBytes, "MaxDeliveries": int64(q.MaxDeliveries)} {
		if n < 0 {
			r.add(setting, fmt.Sprintf("%d is negative", n), "use zero for no limit, or a positive number")
		}
	}
	if q.Overflow > RejectPublishDLX {
		r.add("Overflow", fmt.Sprintf("unknown value %d", q.Overflow), "use DropHead, RejectPublish or RejectPublishDLX")
	}
	switch q.Kind {
	case Quorum:
		if q.MaxPriority != 0 {
			r.add("MaxPriority", "not configurable on a quorum queue, which has 32 priorities from RabbitMQ 4.3 and at most two before", "remove it, or use Kind: rabbit.Classic")
		}
		if q.Overflow == RejectPublishDLX {
			r.add("Overflow", "a quorum queue treats RejectPublishDLX as DropHead and drops the oldest message", "use RejectPublish, or Kind: rabbit.Classic")
		}
		for _, name := range []string{"x-queue-mode", "x-queue-version"} {
			if _, ok := q.Arguments[name]; ok {
				r.add(name, "not supported on a quorum queue", "remove it, or use Kind: rabbit.Classic")
			}
		}
	case Classic:
		if q.MaxPriority < 0 || q.MaxPriority > math.MaxUint8 {
			r.add("MaxPriority", fmt.Sprintf("%d is not between 0 and 255", q.MaxPriority), "use 1 to 255; fewer than 10 are usually enough")
		}
		if q.MaxDeliveries != 0 {
			r.add("MaxDeliveries", "a classic queue does not count deliveries", "use Kind: rabbit.Quorum, or settle.Options.MaxAttempts")
		}
	default:
		r.add(hook.SettingKind, fmt.Sprintf("unknown %v", q.Kind), "use rabbit.Quorum or rabbit.Classic")
	}
	if dl := q.DeadLetter; dl != nil {
		q.checkDeadLetter(&r, dl)
	}
	for _, name := range slices.Sorted(maps.Keys(q.Arguments)) {
		if field, ok := queueFields[name]; ok {
			r.add(name, "has a dedicated field", "use "+field)
		}
	}
	r.arguments(q.Arguments)
	return r.errs
}

func (q *Queue) checkDeadLetter(r *problems, dl *DeadLetterRoute) {
	if dl.Exchange == "" && dl.Key == "" {
		r.add("DeadLetter.Key", "is empty, but the default exchange routes by queue name", "set Key to a queue's name")
	}
	if dl.Exchange == "" && dl.Key == q.Name && q.Name != "" {
		r.add("DeadLetter.Key", "routes back to this queue, so rejected messages would loop forever and expired ones would be dropped", "name another queue")
	}
	if len(dl.Key) > maxShort {
		r.add("DeadLetter.Key", fmt.Sprintf("too long: %d bytes, the AMQP limit is %d", len(dl.Key), maxShort), "shorten it")
	}
	if !dl.AtLeastOnce {
		return
	}
	if q.Kind != Quorum {
		r.add("DeadLetter.AtLeastOnce", "only quorum queues support at-least-once dead-lettering", "use Kind: rabbit.Quorum, or remove it")
	} else if q.Overflow != RejectPublish {
		r.add("DeadLetter.AtLeastOnce", "without Overflow: rabbit.RejectPublish the server falls back to at-most-once silently", "set Overflow: rabbit.RejectPublish")
	}
}

// check validates the binding in isolation.
func (b *Binding) check() []error {
	r := problems{source: fmt.Sprintf("rabbit: binding %v", b)}
	if b.Exchange == "" {
		r.add("Exchange", "the default exchange accepts no bindings", "name the source exchange")
	}
	if (b.Queue == "") == (b.ToExchange == "") {
		r.add("Queue", "a binding needs exactly one destination", "set either Queue or ToExchange")
	}
	for setting, name := range map[string]string{"Exchange": b.Exchange, "Queue": b.Queue, "ToExchange": b.ToExchange, "Key": b.Key} {
		if len(name) > maxShort {
			r.add(setting, fmt.Sprintf("too long: %d bytes, the AMQP limit is %d", len(name), maxShort), "shorten it")
		}
	}
	r.arguments(b.Arguments)
	return r.errs
}

// arguments rejects values that have no AMQP type.
func (r *problems) arguments(args map[string]any) {
	if err := headers.Check(args); err != nil {
		r.add("Arguments", err.Error(), "use fewer or flatter arguments")
		return
	}
	for _, name := range slices.Sorted(maps.Keys(args)) {
		value, err := toField(args[name])
		if err == nil {
			_, err = fieldSize(value)
		}
		if err != nil {
			r.add("Arguments", fmt.Sprintf("%s: %v", name, err), "use a string, a number, a bool or a list of them")
		}
	}
}

// check returns every problem that can be found without the server.
func (t *Topology) check() error {
	var errs []error
	for i := range t.Exchanges {
		errs = append(errs, t.Exchanges[i].check()...)
	}
	for i := range t.Queues {
		errs = append(errs, t.Queues[i].check()...)
	}
	for i := range t.Bindings {
		errs = append(errs, t.Bindings[i].check()...)
	}
	errs = append(errs, t.checkDuplicates()...)
	errs = append(errs, t.checkRoutes()...)
	return errors.Join(errs...)
}

// checkDuplicates rejects a name that is declared twice. One declaration would fail on the server,
// or hide the other.
func (t *Topology) checkDuplicates() (errs []error) {
	seen := make(map[string]bool)
	once := func(thing string) {
		if seen[thing] {
			errs = append(errs, &settle.ConfigError{Source: "rabbit: " + thing, Setting: "Name", Reason: "appears twice in the topology", Fix: "remove the duplicate"})
		}
		seen[thing] = true
	}
	for _, e := range t.Exchanges {
		once(fmt.Sprintf("exchange %q", e.Name))
	}
	for _, q := range t.Queues {
		once(fmt.Sprintf("queue %q", q.Name))
	}
	return errs
}

// checkRoutes rejects a dead-letter or alternate exchange that is in the topology and has no
// matching binding, because it would silently drop messages.
func (t *Topology) checkRoutes() (errs []error) {
	for _, q := range t.Queues {
		if dl := q.DeadLetter; dl != nil && dl.Exchange != "" && t.leadsNowhere(dl.Exchange, dl.Key) {
			errs = append(errs, &settle.ConfigError{
				Source: fmt.Sprintf("rabbit: queue %q", q.Name), Setting: "DeadLetter",
				Reason: fmt.Sprintf("exchange %q has no binding that matches its dead letters, so they would be dropped silently", dl.Exchange),
				Fix:    "add a Binding from that exchange to a queue",
			})
		}
	}
	for _, e := range t.Exchanges {
		if e.Alternate != "" && t.leadsNowhere(e.Alternate, "") {
			errs = append(errs, &settle.ConfigError{
				Source: fmt.Sprintf("rabbit: exchange %q", e.Name), Setting: "Alternate",
				Reason: fmt.Sprintf("exchange %q has no binding, so unroutable messages would be dropped silently", e.Alternate),
				Fix:    "add a Binding from that exchange to a queue",
			})
		}
	}
	return errs
}

// leadsNowhere reports whether an exchange of this topology has no binding for key. An empty key
// matches any binding. An exchange outside the topology is assumed to route the message, and so is a
// bound exchange, to which others may add bindings.
func (t *Topology) leadsNowhere(exchange, key string) bool {
	e := t.exchange(exchange)
	if e == nil || e.Alternate != "" {
		return false
	}
	return !slices.ContainsFunc(t.Bindings, func(b Binding) bool {
		switch {
		case b.Exchange != exchange:
			return false
		case key != "" && e.Kind == Direct:
			return b.Key == key
		case key != "" && e.Kind == Topic:
			return topicMatches(strings.Split(b.Key, "."), strings.Split(key, "."))
		}
		return true
	})
}

// exchange returns the named exchange of this topology, or nil.
func (t *Topology) exchange(name string) *Exchange {
	i := slices.IndexFunc(t.Exchanges, func(e Exchange) bool { return e.Name == name })
	if i < 0 {
		return nil
	}
	return &t.Exchanges[i]
}

// keyCoverage says which routing keys an exchange routes to a queue. The values are ordered:
// exchanges in series have the minimum, and parallel routes the maximum.
type keyCoverage int

const (
	someKeys    keyCoverage = iota // maybe none
	unknownKeys                    // it depends on objects outside the topology
	allKeys
)

// coverage returns which keys an exchange routes to a queue. before lists the exchanges already on
// the path, to detect cycles.
func (t *Topology) coverage(exchange string, before ...string) keyCoverage {
	e := t.exchange(exchange)
	switch {
	case slices.Contains(before, exchange):
		return someKeys
	case e == nil || !slices.Contains([]string{Direct, Fanout, Topic, Headers}, e.Kind):
		return unknownKeys
	}
	before = append(slices.Clip(before), exchange)
	rest := someKeys // without a binding that matches every key
	if e.Alternate != "" {
		rest = t.coverage(e.Alternate, before...)
	}
	// Both describe the bindings that match every key.
	bound := someKeys
	whole := false
	for _, b := range t.Bindings {
		if b.Exchange != exchange {
			continue
		}
		to := allKeys
		if b.ToExchange != "" {
			to = t.coverage(b.ToExchange, before...)
		}
		if e.Kind == Fanout || e.Kind == Headers && len(b.Arguments) == 0 || e.Kind == Topic && strings.Trim(b.Key, "#.") == "" && strings.Contains(b.Key, "#") {
			bound = max(bound, to)
			whole = true
		} else {
			rest = min(rest, to)
		}
	}
	if whole {
		return bound
	}
	return rest
}

// topicMatches is the rule of topic exchanges: * is one word, # any number.
func topicMatches(pattern, words []string) bool {
	for i, p := range pattern {
		switch {
		case p == "#":
			for skip := 0; skip <= len(words)-i; skip++ {
				if topicMatches(pattern[i+1:], words[i+skip:]) {
					return true
				}
			}
			return false
		case i >= len(words) || p != "*" && p != words[i]:
			return false
		}
	}
	return len(pattern) == len(words)
}
