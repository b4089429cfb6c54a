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

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file asks the server what a queue is that somebody else declared. The protocol has no question for that. But a
// declaration that differs from the queue is refused with the first difference: its name and what the server has. So the
// queue is declared as one of a type that does not exist, with every argument that the answers tell, until
// the answer is about the type. Such a declaration is never carried out, not even if the queue is gone.

// noSuch is a value that no queue has and no server takes.
const noSuch = "?"

// maxArguments bounds the questions; no queue has more arguments that are compared.
const maxArguments = 16

// Of a queue's arguments, in the server's answer to a declaration that differs.
var (
	saysValue = regexp.MustCompile(`current is the value '(.*)' of type '(\w+)'$`)
	saysOther = regexp.MustCompile(`current is '(.*)'$`)
)

// facts are what the server tells of a queue. The arguments are those it was declared with, without those of policies.
type facts struct {
	kind       string           // "classic", "quorum" or "stream"; empty: it does not tell
	guessed    bool             // the answer was cut off before the kind, as it is with long names
	deadLetter *DeadLetterRoute // nil: it has none
	limited    bool             // limit was told
	limit      int              // x-delivery-limit of a quorum queue; noLimit: none was declared
	autoDelete bool             // it goes with its last consumer
	transient  bool             // it goes with a restart of its server
	single     bool             // it has a single active consumer
	inferred   bool             // a delivery showed its kind, and nothing else is known
	expires    bool             // it goes when nobody has used it for a while
	ttl        bool             // its messages expire
	bound      string           // the argument that bounds it; empty: none
	overflow   string           // what it does when it is full; empty: the server's default, drop-head
}

// ends says by what the queue goes, with all that is in it; empty: it lasts.
func (f *facts) ends() string {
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

// drops returns the argument by which the queue drops its oldest message when it is full; empty: it does not.
func (f *facts) drops() string {
	if f.overflow == "reject-publish" || f.overflow == "reject-publish-dlx" && f.kind != Quorum.String() {
		return ""
	}
	return f.bound
}

const noLimit = math.MinInt

// ask returns what the server tells of a queue. It needs the right to configure the queue, and learns nothing without.
func (d *declarer) ask(ctx context.Context, queue string) (f facts, err error) {
	args := amqp.Table{"x-queue-type": noSuch}
	var route DeadLetterRoute
	for range maxArguments {
		err := d.do(ctx, func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(queue, !f.transient, f.autoDelete, false, false, args)
			return err
		})
		var reply *amqp.Error
		if !errors.As(err, &reply) || !reply.Server {
			return facts{}, err
		}
		arg, how, ok := inequivalent(err)
		value, has := valueOf(how)
		_, again := args[arg]
		switch {
		case !ok:
			return facts{}, nil
		case arg == "x-queue-type":
			f.kind, _ = value.(string)
			f.guessed = !has && !strings.HasSuffix(how, "current is none")
			f.kind = cmp.Or(f.kind, Classic.String()) // before 4.0 one may have no type
			if f.kind != Quorum.String() {
				return f, nil
			}
			args[arg], args["x-delivery-limit"] = f.kind, noSuch
		case arg == "x-delivery-limit":
			f.limited, f.limit = true, noLimit
			if has {
				n, _ := strconv.Atoi(fmt.Sprint(value))
				f.limit = n
			}
			return f, nil
		case arg == "durable" && !f.transient:
			f.transient = true
		case arg == "auto_delete" && !f.autoDelete:
			f.autoDelete = true
		case !has || again: // the answer was cut off, as it is with long names
			f.single = f.single || arg == "x-single-active-consumer"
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
			case "x-max-length", "x-max-length-bytes":
				f.bound = arg
			case "x-overflow":
				f.overflow = fmt.Sprint(value)
			case "x-single-active-consumer":
				f.single = value == true
			}
		}
	}
	return f, nil
}

// valueOf reads the value that the server has.
func valueOf(how string) (value any, ok bool) {
	if m := saysOther.FindStringSubmatch(how); m != nil {
		return m[1], true
	}
	m := saysValue.FindStringSubmatch(how)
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
