package rabbit

import (
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
)

// This file interprets the error with which the server closes a publishing channel or connection.
// The server may be unavailable, reject one message, or reject every message for an exchange.
// connection_dial.go and topology_declare_error.go interpret the errors of dialling and declaring.

// rejection is a parsed error with which the server rejected a published message. It is immutable.
type rejection struct {
	err  *amqp.Error
	hard bool // it closed the connection, not just the channel

	reason string // for settle.RefusedError
	fix    string // set if every message to this exchange would be rejected

	// The fields below identify the affected messages. All are zero if the error text does not.
	size     int    // bodies larger than this; 0 if the size is not the cause
	exchange string // messages to this exchange
	topic    string // with this routing key
	named    bool   // exchange is set; it is empty for the default exchange
	keyed    bool   // topic is set
}

var (
	reTooLarge         = regexp.MustCompile(`message size \d+ is larger than (?:configured )?max size (\d+)`)
	reTopicDenied      = regexp.MustCompile(`access to topic '(.*)' in exchange '(.*)' in vhost '(.*)' refused for user '(.*?)(?:'|\.\.\.)$`)
	reExchangeDenied   = regexp.MustCompile(`access to exchange '(.*)' in vhost '(.*)' refused for user '(.*?)(?:'|\.\.\.)$`)
	reInternalExchange = regexp.MustCompile(`cannot publish to internal exchange '(.*)' in vhost '(.*)'$`)
	reAbsent           = regexp.MustCompile(`\bno \w+ '`)                         // also matches a truncated name
	quoted             = regexp.MustCompile(`'[^']*(?:'|$)|"[^"]*(?:"|$)|<<.*>>`) // the server truncates long texts
	digits             = regexp.MustCompile(`\d+`)
)

// isTemporary reports whether the server only says that it cannot answer now: it is shutting down,
// or its authorization backend or the queue's node is unavailable.
func isTemporary(reply *amqp.Error) bool {
	switch reply.Code {
	case amqp.ConnectionForced:
		return true
	case amqp.AccessRefused, amqp.NotAllowed:
		return strings.Contains(reply.Reason, "', backend ") // rabbit_auth_backend_http returned an error: ...
	case amqp.NotFound:
		return !reAbsent.MatchString(reply.Reason)
	}
	return false
}

// isQueueDown reports whether err says that a queue exists, but its process or node is not running.
func isQueueDown(err error) bool {
	reply, ok := errors.AsType[*amqp.Error](err)
	return ok && reply.Server && reply.Code == amqp.NotFound && isTemporary(reply)
}

// defaultExchangeName is the name of the default exchange in permissions and errors.
const defaultExchangeName = "amq.default"

// rejectionOf parses the error that closed a publishing channel. It returns nil if no message was
// the cause, as with a network failure, a server shutdown or a close by the client.
func rejectionOf(end error) *rejection {
	reply, ok := end.(*amqp.Error)
	if !ok || !reply.Server || isTemporary(reply) {
		return nil
	}
	r := &rejection{err: reply, hard: isHard(reply.Code)}
	switch words := reply.Reason; reply.Code {
	case amqp.NotFound:
		if m := reMissing.FindStringSubmatch(words); m != nil && m[1] == "exchange" {
			r.exchange = m[2]
			r.named = true
			r.reason = fmt.Sprintf("exchange %q, which does not exist (404)", m[2])
			r.fix = "declare it, for example with Broker.Declare, or correct the name"
			return r
		}
	case amqp.AccessRefused:
		if m := reTopicDenied.FindStringSubmatch(words); m != nil {
			r.topic = m[1]
			r.exchange = m[2]
			r.named = true
			r.keyed = true
			r.reason = fmt.Sprintf("the topic permissions of user %q for exchange %q in vhost %q (403)", m[4], m[2], m[3])
			return r
		}
		if m := reExchangeDenied.FindStringSubmatch(words); m != nil {
			r.exchange = strings.TrimPrefix(m[1], defaultExchangeName)
			r.named = true
			r.reason = fmt.Sprintf("the missing permission of user %q to write to %q (403)", m[3], m[1])
			r.fix = grantWriteHint(m)
			return r
		}
		if m := reInternalExchange.FindStringSubmatch(words); m != nil {
			r.exchange = m[1]
			r.named = true
			r.reason = fmt.Sprintf("exchange %q, which is internal (403)", m[1])
			r.fix = "publish to an exchange that is bound to it, or declare it without Internal"
			return r
		}
	case amqp.PreconditionFailed:
		if m := reTooLarge.FindStringSubmatch(words); m != nil {
			r.size, _ = strconv.Atoi(m[1])
			r.reason = sizeReason(r.size)
			return r
		}
	}
	r.reason = fmt.Sprintf("the server (%d): %s", reply.Code, digits.ReplaceAllString(quoted.ReplaceAllString(reply.Reason, "'...'"), "N"))
	return r
}

// grantWriteHint returns the fix for a match of reExchangeDenied.
func grantWriteHint(m []string) string {
	return fmt.Sprintf("grant user %q permission to write to %q in vhost %q", m[3], m[1], m[2])
}

func sizeReason(most int) string {
	return fmt.Sprintf("the server's max_message_size of %d bytes (406)", most)
}

// isHard reports whether code is an AMQP hard error, which closes the connection.
func isHard(code int) bool {
	switch code {
	case amqp.ContentTooLarge, amqp.NoRoute, amqp.NoConsumers, amqp.AccessRefused, amqp.NotFound, amqp.ResourceLocked, amqp.PreconditionFailed:
		return false
	}
	return true
}

// identifies reports whether the error text identifies the affected messages.
func (r *rejection) identifies() bool { return r.size > 0 || r.named }

// appliesTo reports whether the server would reject o in the same way.
func (r *rejection) appliesTo(o *outgoing) bool {
	switch {
	case r.size > 0:
		return len(o.msg.Body) > r.size
	case r.keyed:
		return o.exchange == r.exchange && o.key == r.topic
	case r.named:
		return o.exchange == r.exchange
	}
	return false
}

// same reports whether both rejections apply to the same messages.
func (r *rejection) same(other *rejection) bool {
	if r.size > 0 || other.size > 0 {
		return r.size > 0 && other.size > 0
	}
	return r.exchange == other.exchange && r.topic == other.topic && r.named == other.named && r.keyed == other.keyed
}

// fail sets the error of a message that r applies to.
func (r *rejection) fail(o *outgoing) {
	o.rejectedBy = r
	if r.fix == "" {
		o.err = settle.Permanent(fmt.Errorf("rabbit: exchange %q, key %q: %w", o.exchange, o.key, &settle.RefusedError{Reason: r.reason, Err: r.err}))
		if r.err.Code == amqp.AccessRefused || r.err.Code == amqp.NotFound {
			o.err = backend.MarkMissing(o.err)
		}
		return
	}
	what := fmt.Sprintf("the server rejects messages published to exchange %q", o.exchange)
	if r.err.Code == amqp.NotFound {
		what = fmt.Sprintf("the server has no exchange %q", o.exchange)
	}
	o.err = &settle.ConfigError{Source: "rabbit: publishing", Setting: "Exchange", Reason: what, Fix: r.fix, Err: r.err}
}
