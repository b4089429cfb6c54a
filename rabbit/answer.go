package rabbit

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file says what the server means when it ends a channel or a connection on which
// messages were published: that it is away, that it refuses one message, or that it would
// say so of every message. What the server refuses when it is dialled stands in dial.go,
// what it refuses to declare in declare_error.go.

// refusal is an answer of the server to a message that was published.
type refusal struct {
	err  *amqp.Error
	hard bool // it ended the connection, not just the channel

	reason string // for settle.RefusedError
	fix    string // what to do, if the answer is the same for every message to this exchange; else empty

	// These say which message it is about. None of them: its words do not tell.
	size     int    // bodies larger than this; 0: not about the size
	exchange string // what is published to this exchange
	topic    string // and under this key
	named    bool   // exchange is set, which is empty for the default exchange
	keyed    bool   // topic is set
}

var (
	saysTooLarge   = regexp.MustCompile(`message size \d+ is larger than (?:configured )?max size (\d+)`)
	saysNoTopic    = regexp.MustCompile(`access to topic '(.*)' in exchange '(.*)' in vhost '(.*)' refused for user '(.*?)(?:'|\.\.\.)$`)
	saysNoExchange = regexp.MustCompile(`access to exchange '(.*)' in vhost '(.*)' refused for user '(.*?)(?:'|\.\.\.)$`)
	saysInternal   = regexp.MustCompile(`cannot publish to internal exchange '(.*)' in vhost '(.*)'$`)
	saysAbsent     = regexp.MustCompile(`\bno \w+ '`)                         // also where the name is cut off
	quoted         = regexp.MustCompile(`'[^']*(?:'|$)|"[^"]*(?:"|$)|<<.*>>`) // the server cuts off long words
	digits         = regexp.MustCompile(`\d+`)
)

// notNow reports whether the server says no more than that it cannot answer: it stops, the service that it asks about rights is away, or so is
// the node with the queue.
func notNow(reply *amqp.Error) bool {
	switch reply.Code {
	case amqp.ConnectionForced:
		return true
	case amqp.AccessRefused, amqp.NotAllowed:
		return strings.Contains(reply.Reason, "', backend ") // rabbit_auth_backend_http returned an error: ...
	case amqp.NotFound:
		return !saysAbsent.MatchString(reply.Reason)
	}
	return false
}

// defaultExchangeName is how the server calls the default exchange in rights and answers.
const defaultExchangeName = "amq.default"

// refusalOf returns what the end of a channel says about what was published on it, or nil
// if it says nothing about that: the network broke, the server was stopped, or the end was our own.
func refusalOf(end error) *refusal {
	reply, ok := end.(*amqp.Error)
	if !ok || !reply.Server || notNow(reply) {
		return nil
	}
	r := &refusal{err: reply, hard: isHard(reply.Code)}
	switch words := reply.Reason; reply.Code {
	case amqp.NotFound:
		if m := saysMissing.FindStringSubmatch(words); m != nil && m[1] == "exchange" {
			r.exchange, r.named = m[2], true
			r.reason = fmt.Sprintf("exchange %q, which does not exist (404)", m[2])
			r.fix = "declare it, for example with Broker.Declare, or correct the name"
			return r
		}
	case amqp.AccessRefused:
		if m := saysNoTopic.FindStringSubmatch(words); m != nil {
			r.topic, r.exchange, r.named, r.keyed = m[1], m[2], true, true
			r.reason = fmt.Sprintf("the topic permissions of user %q for exchange %q in vhost %q (403)", m[4], m[2], m[3])
			return r
		}
		if m := saysNoExchange.FindStringSubmatch(words); m != nil {
			r.exchange, r.named = strings.TrimPrefix(m[1], defaultExchangeName), true
			r.reason = fmt.Sprintf("the missing permission of user %q to write to %q (403)", m[3], m[1])
			r.fix = writeRight(m)
			return r
		}
		if m := saysInternal.FindStringSubmatch(words); m != nil {
			r.exchange, r.named = m[1], true
			r.reason = fmt.Sprintf("exchange %q, which is internal (403)", m[1])
			r.fix = "publish to an exchange that is bound to it, or declare it without Internal"
			return r
		}
	case amqp.PreconditionFailed:
		if m := saysTooLarge.FindStringSubmatch(words); m != nil {
			r.size, _ = strconv.Atoi(m[1])
			r.reason = sizeReason(r.size)
			return r
		}
	}
	r.reason = fmt.Sprintf("the server (%d): %s", reply.Code, digits.ReplaceAllString(quoted.ReplaceAllString(reply.Reason, "'...'"), "N"))
	return r
}

// writeRight says which right is missing, after saysNoExchange.
func writeRight(m []string) string {
	return fmt.Sprintf("grant user %q permission to write to %q in vhost %q", m[3], m[1], m[2])
}

func sizeReason(most int) string {
	return fmt.Sprintf("the server's max_message_size of %d bytes (406)", most)
}

// isHard reports whether the protocol ends the connection with this code.
func isHard(code int) bool {
	switch code {
	case amqp.ContentTooLarge, amqp.NoRoute, amqp.NoConsumers, amqp.AccessRefused, amqp.NotFound, amqp.ResourceLocked, amqp.PreconditionFailed:
		return false
	}
	return true
}

// tells reports whether the answer's words say which message it is about.
func (r *refusal) tells() bool { return r.size > 0 || r.named }

// about reports whether the answer would be given to this message.
func (r *refusal) about(o *outgoing) bool {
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

// same reports whether the other answer is about the same messages.
func (r *refusal) same(other *refusal) bool {
	if r.size > 0 || other.size > 0 {
		return r.size > 0 && other.size > 0
	}
	return r.exchange == other.exchange && r.topic == other.topic && r.named == other.named && r.keyed == other.keyed
}

// refuse gives a message that the answer is about its error.
func (r *refusal) refuse(o *outgoing) {
	o.by = r
	if r.fix == "" {
		o.err = settle.Permanent(fmt.Errorf("rabbit: exchange %q, key %q: %w", o.exchange, o.key, &settle.RefusedError{Reason: r.reason, Err: r.err}))
		return
	}
	what := fmt.Sprintf("the server rejects messages published to exchange %q", o.exchange)
	if r.err.Code == amqp.NotFound {
		what = fmt.Sprintf("the server has no exchange %q", o.exchange)
	}
	o.err = &settle.ConfigError{Source: "rabbit: publishing", Setting: "Exchange", Reason: what, Fix: r.fix, Err: r.err}
}
