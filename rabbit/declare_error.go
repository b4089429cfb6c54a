package rabbit

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// The server's words for what it refuses, as measured on 3.10 and 4.3.
var (
	saysInequivalent = regexp.MustCompile(`inequivalent arg '([^']*)' for (\w+) '.*' in vhost '.*?': (.*)`)
	saysInvalid      = regexp.MustCompile(`invalid (?:arg|property) '([^']*)' for (\w+) '.*' in vhost '[^']*'(?:: | )?(.*)`)
	saysDenied       = regexp.MustCompile(`(?:(configure|write|read) )?access to (\w+) '(.*)' in vhost '.*' refused for user '(.*?)(?:'|\.\.\.)$`)
	saysFull         = regexp.MustCompile(`(\w+) limit (?:of|in) .*is reached`)
	saysMissing      = regexp.MustCompile(`no (queue|exchange) '(.*)' in vhost '(.*)'`)
)

// declareError makes of the server's answer to a declaration or check an error that names what is
// wrong: a *settle.ConfigError if the same declaration fails again, else
// err with the thing's name. nil stays nil. source is who needs the thing, such as
// `rabbit: queue "orders"`; thing is what was declared, such as `queue "orders.retry"`.
func declareError(source, thing string, err error) error {
	var reply *amqp.Error
	var config *settle.ConfigError
	switch {
	case err == nil || errors.As(err, &config):
		return err
	case !errors.As(err, &reply) || !reply.Server || notNow(reply):
		return fmt.Errorf("%s: %s: %w", source, thing, err)
	}
	final := func(setting, reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix, Err: err}
	}
	if arg, how, ok := inequivalent(err); ok {
		return final(arg, fmt.Sprintf("%s exists with a different %s (%s)", thing, arg, how),
			"match the existing settings, use another name, or delete it (drain a queue first) and declare it again")
	}
	if m := saysInvalid.FindStringSubmatch(reply.Reason); m != nil {
		return final(m[1], fmt.Sprintf("invalid %s for %s (%s)", m[1], thing, m[3]), "change or remove it")
	}
	if m := saysMissing.FindStringSubmatch(reply.Reason); m != nil && reply.Code == amqp.NotFound {
		return final("", fmt.Sprintf("the server has no %s %q in vhost %q", m[1], m[2], m[3]), "declare it first, or check the name")
	}
	switch {
	case strings.Contains(reply.Reason, "unknown exchange type"):
		return final("Kind", fmt.Sprintf("unknown exchange type for %s", thing), "enable the plugin that provides it, or use another kind")
	case reply.Code == amqp.AccessRefused && strings.HasPrefix(thing, "queue ") && saysNoExchange.MatchString(reply.Reason):
		m := saysNoExchange.FindStringSubmatch(reply.Reason)
		return final("DeadLetter", fmt.Sprintf("permission denied: %s cannot dead-letter to exchange %q", thing, m[1]), writeRight(m))
	case reply.Code == amqp.AccessRefused && saysDenied.MatchString(reply.Reason):
		m := saysDenied.FindStringSubmatch(reply.Reason)
		return final("", fmt.Sprintf("permission denied for %s", thing),
			fmt.Sprintf("grant user %q %s permission on %s %q, or use another name", m[4], cmp.Or(m[1], "the missing"), m[2], m[3]))
	case reply.Code == amqp.AccessRefused && !strings.HasSuffix(reply.Reason, "in exclusive use"):
		return final("", fmt.Sprintf("permission denied for %s", thing), "grant the permission, or use another name")
	case reply.Code == amqp.PreconditionFailed && saysFull.MatchString(reply.Reason):
		kind := saysFull.FindStringSubmatch(reply.Reason)[1]
		return &settle.ConfigError{
			Source: source, MayPass: true, Reason: fmt.Sprintf("cannot declare %s: %s limit reached", thing, kind),
			Fix: fmt.Sprintf("raise the limit, or delete an unused %s", kind), Err: err,
		}
	case reply.Code == amqp.PreconditionFailed:
		return final("", fmt.Sprintf("the server rejected %s", thing), "see the server's reason")
	}
	return fmt.Errorf("%s: %s: %w", source, thing, err)
}

// inequivalent returns the argument that the server has otherwise, and the
// server's words on how, if err is about that.
func inequivalent(err error) (arg, how string, ok bool) {
	var reply *amqp.Error
	if !errors.As(err, &reply) || reply.Code != amqp.PreconditionFailed {
		return "", "", false
	}
	m := saysInequivalent.FindStringSubmatch(reply.Reason)
	if m == nil {
		return "", "", false
	}
	return m[1], m[3], true
}

const (
	limitArgument = "x-delivery-limit"
	serversLimit  = 20 // of a quorum queue that was declared without one, from 4.0 on
)

// limitOf returns the delivery limit that a queue has, if the server refuses to declare it with another; noLimit: it
// was declared without one.
func limitOf(err error) (limit int, other bool) {
	arg, how, ok := inequivalent(err)
	if !ok || arg != limitArgument {
		return 0, false
	}
	if strings.HasSuffix(how, "current is none") {
		return noLimit, true
	}
	value, _ := valueOf(how)
	n, err := strconv.Atoi(fmt.Sprint(value))
	return n, err == nil
}

// isCode reports whether err is an answer of the server with the given code, and not that it cannot answer now.
func isCode(err error, code int) bool {
	var reply *amqp.Error
	return errors.As(err, &reply) && reply.Server && reply.Code == code && !notNow(reply)
}
