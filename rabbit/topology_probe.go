package rabbit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file discovers the type and arguments of a queue that was declared elsewhere. AMQP has no
// request for that. But the server rejects a declaration that differs from the queue, and names the
// first differing argument and its current value. So the probe declares the queue with an invalid
// type, and adds each argument that a reply reveals until the reply is about the type. The invalid
// value ensures that no probe creates a queue.

// invalidValue is an argument value that no server accepts.
const invalidValue = "?"

// maxArguments bounds the probes. The server compares fewer arguments than this.
const maxArguments = 16

// These match the current value in the server's reply to a differing declaration.
var (
	reTypedValue = regexp.MustCompile(`current is the value '(.*)' of type '(\w+)'$`)
	rePlainValue = regexp.MustCompile(`current is '(.*)'$`)
)

// queueInfo is the result of probing a queue. It has the declared arguments only, and not those that
// a policy sets. It is not modified once it is stored in a sourceState.
type queueInfo struct {
	kind         string           // "classic", "quorum" or "stream"; empty if unknown
	guessed      bool             // a long name truncated the reply before the kind
	truncated    bool             // a long name truncated a reply, so some arguments are unknown
	deadLetter   *DeadLetterRoute // nil if there is none
	limitKnown   bool             // limit is known
	limit        int              // x-delivery-limit of a quorum queue; noLimit if undeclared
	autoDelete   bool             // deleted with its last consumer
	transient    bool             // not durable
	singleActive bool             // x-single-active-consumer
	inferred     bool             // kind was inferred from a delivery, and nothing else is known
	expires      bool             // x-expires
	ttl          bool             // x-message-ttl
	lengthLimit  string           // the name of the argument that limits its length, if any
	maxBytes     int64            // x-max-length-bytes
	timeout      time.Duration    // x-consumer-timeout of a quorum queue, from 4.3 on; 0 if unknown
	overflow     string           // x-overflow; empty means drop-head
}

// lifetimeWarning describes how the server may delete the queue with its messages. It returns "" for
// a permanent queue.
func (f *queueInfo) lifetimeWarning() string {
	switch {
	case f.autoDelete:
		return "is auto-delete: the server deletes it with its messages at each deploy, pause or lost connection of its last consumer; declare it without auto-delete"
	case f.transient:
		return "is not durable: it is lost with its messages when the server restarts; declare it durable"
	case f.expires:
		return "has x-expires: the server deletes it with its messages when it has no consumer for that long; declare it without x-expires"
	}
	return ""
}

// lacksSingleActive reports whether the queue is known to have no single active consumer.
func (f *queueInfo) lacksSingleActive() bool {
	return !f.singleActive && f.kind != "" && !f.truncated && !f.inferred
}

// dropHeadLimit returns the argument at whose limit the queue drops its oldest message, or "".
func (f *queueInfo) dropHeadLimit() string {
	if !dropsHead(f.kind, f.overflow) {
		return ""
	}
	return f.lengthLimit
}

// dropsHead reports whether a full queue of the given kind drops its oldest message.
func dropsHead(kind, overflow string) bool {
	return overflow != "reject-publish" && (overflow != "reject-publish-dlx" || kind == Quorum.String())
}

const noLimit = math.MinInt

// probeQueue discovers a queue's arguments. Without the configure permission the result is empty.
func (d *declarer) probeQueue(ctx context.Context, queue string) (f queueInfo, err error) {
	args := amqp.Table{"x-queue-type": invalidValue}
	var route DeadLetterRoute
	for range maxArguments {
		durable := !f.transient
		autoDelete := f.autoDelete
		err := d.do(ctx, func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(queue, durable, autoDelete, false, false, args)
			return err
		})
		var reply *amqp.Error
		if !errors.As(err, &reply) || !reply.Server {
			return queueInfo{}, err
		}
		arg, how, ok := inequivalent(err)
		value, has := currentValue(how)
		_, again := args[arg]
		switch {
		case !ok:
			return queueInfo{truncated: strings.Contains(reply.Reason, "inequivalent arg")}, nil
		case arg == "x-queue-type":
			f.kind, _ = value.(string)
			f.guessed = !has && !strings.HasSuffix(how, "current is none")
			f.kind = cmp.Or(f.kind, Classic.String()) // before 4.0 a classic queue may have no type
			if f.kind != Quorum.String() {
				return f, nil
			}
			args[arg] = f.kind
			args["x-delivery-limit"] = invalidValue
		case arg == "x-delivery-limit":
			f.limitKnown = true
			f.limit = noLimit
			if has {
				n, _ := strconv.Atoi(fmt.Sprint(value))
				f.limit = n
			}
			delete(args, arg)
			if has {
				args[arg] = int64(f.limit)
			}
			f.timeout, err = d.probeTimeout(ctx, queue, args)
			return f, err
		case arg == "durable" && !f.transient:
			f.transient = true
		case arg == "auto_delete" && !f.autoDelete:
			f.autoDelete = true
		case !has || again: // a long name truncated the reply
			f.truncated = true
			f.singleActive = f.singleActive || arg == "x-single-active-consumer"
			return f, nil
		default:
			args[arg] = value
			switch arg {
			case "x-dead-letter-exchange":
				route.Exchange = fmt.Sprint(value)
				f.deadLetter = &route
			case "x-dead-letter-routing-key":
				route.Key = fmt.Sprint(value)
			case "x-dead-letter-strategy":
				route.AtLeastOnce = value == "at-least-once"
			case "x-expires":
				f.expires = true
			case "x-message-ttl":
				f.ttl = true
			case "x-max-length":
				f.lengthLimit = arg
			case "x-max-length-bytes":
				f.maxBytes, _ = strconv.ParseInt(fmt.Sprint(value), 10, 64) // the server accepts only integers
				f.lengthLimit = arg
			case "x-overflow":
				f.overflow = fmt.Sprint(value)
			case "x-single-active-consumer":
				f.singleActive = value == true
			}
		}
	}
	return f, nil
}

// probeTimeout returns the x-consumer-timeout of a quorum queue whose other arguments are args, or 0 if
// it is unknown. Servers before 4.3 do not compare it.
func (d *declarer) probeTimeout(ctx context.Context, queue string, args amqp.Table) (time.Duration, error) {
	if !d.ch.server.atLeast(4, 3) {
		return 0, nil
	}
	args[timeoutArgument] = invalidValue
	err := d.do(ctx, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(queue, true, false, false, false, args)
		return err
	})
	if reply, ok := errors.AsType[*amqp.Error](err); !ok || !reply.Server {
		return 0, err
	}
	arg, how, _ := inequivalent(err)
	value, has := currentValue(how)
	if arg != timeoutArgument || !has {
		return 0, nil
	}
	ms, _ := strconv.ParseInt(fmt.Sprint(value), 10, 64) // the server accepts only integers
	return time.Duration(ms) * time.Millisecond, nil
}

// currentValue parses the server's current value from the text of an "inequivalent arg" reply.
func currentValue(how string) (value any, ok bool) {
	if m := rePlainValue.FindStringSubmatch(how); m != nil {
		return m[1], true
	}
	m := reTypedValue.FindStringSubmatch(how)
	switch {
	case m == nil:
		return nil, false
	case m[2] == "longstr":
		return m[1], true
	case m[2] == "bool":
		return m[1] == "true", true
	default:
		n, err := strconv.ParseInt(m[1], 10, 64)
		return n, err == nil
	}
}
