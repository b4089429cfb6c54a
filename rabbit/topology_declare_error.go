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
	"github.com/settlemq/settle/internal/hook"
)

// The server's error texts, as measured on 3.10 and 4.3.
var (
	reInequivalent = regexp.MustCompile(`inequivalent arg '([^']*)' for (\w+) '.*' in vhost '.*?': (.*)`)
	reInvalid      = regexp.MustCompile(`invalid (?:arg|property) '([^']*)' for (\w+) '.*' in vhost '[^']*'(?:: | )?(.*)`)
	reDenied       = regexp.MustCompile(`(?:(configure|write|read) )?access to (\w+) '(.*)' in vhost '.*' refused for user '(.*?)(?:'|\.\.\.)$`)
	reLimitReached = regexp.MustCompile(`(\w+) limit (?:of|in) .*is reached`)
	reMissing      = regexp.MustCompile(`no (queue|exchange) '(.*)' in vhost '(.*)'`)
)

// declareError explains the error of a declaration or check, and returns nil for nil. The result is
// a *settle.ConfigError if the same request would fail again. source is the object's user, such as
// `rabbit: queue "orders"`, and object is the declared object, such as `queue "orders.retry"`.
func declareError(source, object string, err error) error {
	var reply *amqp.Error
	switch {
	case err == nil || errors.As(err, new(*settle.ConfigError)):
		return err
	case !errors.As(err, &reply) || !reply.Server || isTemporary(reply):
		return fmt.Errorf("%s: %s: %w", source, object, err)
	}
	final := func(setting, reason, fix string) error {
		return &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix, Err: err}
	}
	if arg, how, ok := inequivalent(err); ok {
		return final(arg, fmt.Sprintf("%s exists with a different %s (%s)", object, arg, how),
			"match the existing settings, use another name, or delete it (drain a queue first) and declare it again")
	}
	if m := reInvalid.FindStringSubmatch(reply.Reason); m != nil {
		return final(m[1], fmt.Sprintf("invalid %s for %s (%s)", m[1], object, m[3]), "change or remove it")
	}
	if m := reMissing.FindStringSubmatch(reply.Reason); m != nil && reply.Code == amqp.NotFound {
		return final("", fmt.Sprintf("the server has no %s %q in vhost %q", m[1], m[2], m[3]), "declare it first, or check the name")
	}
	switch {
	case strings.Contains(reply.Reason, "unknown exchange type"):
		return final(hook.SettingKind, fmt.Sprintf("unknown exchange type for %s", object), "enable the plugin that provides it, or use another kind")
	case reply.Code == amqp.AccessRefused && strings.HasPrefix(object, "queue ") && reExchangeDenied.MatchString(reply.Reason):
		m := reExchangeDenied.FindStringSubmatch(reply.Reason)
		return final("DeadLetter", fmt.Sprintf("permission denied: %s cannot dead-letter to exchange %q", object, m[1]), grantWriteHint(m))
	case reply.Code == amqp.AccessRefused && reDenied.MatchString(reply.Reason):
		m := reDenied.FindStringSubmatch(reply.Reason)
		return final("", fmt.Sprintf("permission denied for %s", object),
			fmt.Sprintf("grant user %q %s permission on %s %q, or use another name", m[4], cmp.Or(m[1], "the missing"), m[2], m[3]))
	case reply.Code == amqp.AccessRefused && !strings.HasSuffix(reply.Reason, "in exclusive use"):
		return final("", fmt.Sprintf("permission denied for %s", object), "grant the permission, or use another name")
	case reply.Code == amqp.PreconditionFailed && reLimitReached.MatchString(reply.Reason):
		kind := reLimitReached.FindStringSubmatch(reply.Reason)[1]
		return &settle.ConfigError{
			Source: source, Transient: true, Reason: fmt.Sprintf("cannot declare %s: %s limit reached", object, kind),
			Fix: fmt.Sprintf("raise the limit, or delete an unused %s", kind), Err: err,
		}
	case reply.Code == amqp.PreconditionFailed:
		return final("", fmt.Sprintf("the server rejected %s", object), "see the server's reason")
	}
	return fmt.Errorf("%s: %s: %w", source, object, err)
}

// inequivalent parses an "inequivalent arg" error into the argument and the server's description of
// the difference.
func inequivalent(err error) (arg, how string, ok bool) {
	var reply *amqp.Error
	if !errors.As(err, &reply) || reply.Code != amqp.PreconditionFailed {
		return "", "", false
	}
	m := reInequivalent.FindStringSubmatch(reply.Reason)
	if m == nil {
		return "", "", false
	}
	return m[1], m[3], true
}

const (
	limitArgument        = "x-delivery-limit"
	timeoutArgument      = "x-consumer-timeout"
	defaultDeliveryLimit = 20 // of a quorum queue that was declared without one, from 4.0 on
)

// limitOf returns the existing queue's delivery limit if err rejects a declaration with another
// limit. It returns noLimit if the queue was declared without one.
func limitOf(err error) (limit int, other bool) {
	arg, how, ok := inequivalent(err)
	if !ok || arg != limitArgument {
		return 0, false
	}
	if strings.HasSuffix(how, "current is none") {
		return noLimit, true
	}
	value, _ := currentValue(how)
	n, err := strconv.Atoi(fmt.Sprint(value))
	return n, err == nil
}

// isCode reports whether err is a server error with the given code, and is not temporary.
func isCode(err error, code int) bool {
	var reply *amqp.Error
	return errors.As(err, &reply) && reply.Server && reply.Code == code && !isTemporary(reply)
}
