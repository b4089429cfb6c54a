package pulsar

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/clientlib"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file classifies the errors of the broker and the client library. Opening, copying,
// acknowledging and publishing all use it.

// errorKind distinguishes outages, rejections and configuration errors.
type errorKind uint8

const (
	kindUnavailable errorKind = iota // no response, or one that is unrelated to the message
	kindRejected                     // the broker rejected this message or this topic
	kindConfig                       // every message would fail in the same way
)

// diagnosis is the classification of an error, with the texts to report.
type diagnosis struct {
	kind      errorKind
	code      string // the broker's error code; empty for an error of the library
	reason    string // our explanation; may be empty
	fix       string
	temporary bool // it may clear without a configuration change
	blocked   bool // the topic currently accepts no messages from anyone
	missing   bool // a topic, subscription or permission does not exist
}

// errorRule is a row of errorRules. The first rule applies whose code is a prefix of the broker's
// error code and whose fragment occurs in the broker's message.
type errorRule struct {
	code, fragment string
	result         diagnosis
}

// The permissions that a role may need on a topic.
const (
	permConsume = "consume"
	permProduce = "produce"
)

const (
	missingPermission = "the role lacks the %s permission"
	grantFix          = "grant the role %q on the topic or its namespace"
)

// permissionError wraps the error of a step that needs a different permission than the operation that
// it is part of. classify then names that permission.
type permissionError struct {
	permission string
	err        error
}

func (e *permissionError) Error() string { return e.err.Error() }
func (e *permissionError) Unwrap() error { return e.err }

// Fragments of the broker's error messages, for cases that share a code. They were taken from brokers
// 3.0.2 and 4.0.7.
const (
	msgOtherType             = "Subscription is of different type"
	msgTopicConsumers        = "Topic reached max consumers limit"
	msgSubscriptionConsumers = "Subscription reached max consumers limit"
	msgProducers             = "reached max producers limit"
	msgSubscriptions         = "maximum number of subscriptions"
	msgTopics                = "maximum number of topics"
	msgPermission            = "permission"
	msgNotPartitioned        = "is already a non-partitioned topic"
	msgPartitioned           = "is a partitioned topic"
	msgMessageSize           = "maximum message size"
	msgDeliveryDelay         = "delivery delay"
	msgTypeNotAllowed        = "doesn't support"
	msgDurableExists         = "Durable subscription with the same name"
	msgNonDurableExists      = "NonDurable subscription with the same name"
)

var errorRules = []errorRule{
	{wire.AuthenticationError, "", diagnosis{kind: kindConfig, reason: "authentication failed", fix: "check Config.Token, TokenSource or Authentication: the credentials may be wrong or expired"}},
	{wire.AuthorizationError, "", diagnosis{kind: kindConfig, missing: true, reason: missingPermission, fix: grantFix}},
	{wire.NotAllowed, msgPermission, diagnosis{kind: kindConfig, missing: true, reason: missingPermission, fix: grantFix}},
	{wire.NotAllowed, msgTypeNotAllowed, diagnosis{kind: kindConfig, reason: "the subscription type is not allowed on the topic", fix: "use another Type, or add it to subscriptionTypesEnabled of the namespace or topic"}},
	{wire.NotAllowed, msgNonDurableExists, diagnosis{kind: kindConfig, temporary: true, reason: "a non-durable subscription with the same name exists", fix: "use another SubscriptionName, or stop the reader"}},
	{wire.ConsumerBusy, msgOtherType, diagnosis{kind: kindConfig, reason: "the subscription has consumers of another type", fix: "use the same Type, or another SubscriptionName"}},
	{wire.ConsumerBusy, msgTopicConsumers, diagnosis{kind: kindConfig, temporary: true, reason: "the topic has reached its consumer limit", fix: "raise maxConsumersPerTopic of the namespace or topic, or run fewer consumers"}},
	{wire.ConsumerBusy, msgSubscriptionConsumers, diagnosis{kind: kindConfig, temporary: true, reason: "the subscription has reached its consumer limit", fix: "raise maxConsumersPerSubscription of the namespace or topic, or run fewer consumers"}},
	{wire.ConsumerBusy, "", diagnosis{kind: kindConfig, temporary: true, reason: "another consumer holds the exclusive subscription", fix: "stop that consumer, or use Failover or Shared for both"}},
	{wire.ProducerBusy, msgProducers, diagnosis{kind: kindConfig, temporary: true, reason: "the topic has reached its producer limit", fix: "raise maxProducersPerTopic of the namespace or topic, or run fewer producers"}},
	{wire.ProducerBusy, "", diagnosis{kind: kindConfig, temporary: true, reason: "a producer with the same name is connected", fix: "wait until the broker detects that its connection is closed"}},
	{"", msgSubscriptions, diagnosis{kind: kindConfig, temporary: true, reason: "the topic has reached its subscription limit", fix: "raise maxSubscriptionsPerTopic of the namespace or topic, or delete a subscription"}},
	{"", msgTopics, diagnosis{kind: kindConfig, temporary: true, reason: "the namespace has reached its topic limit", fix: "raise maxTopicsPerNamespace, or delete a topic"}},
	{wire.TooManyRequests, "", diagnosis{reason: "the broker has too many requests"}},
	{wire.TopicNotFound, "", diagnosis{kind: kindConfig, missing: true, reason: "the topic, namespace or tenant does not exist", fix: "create it, or correct the name"}},
	{wire.SubscriptionNotFound, "", diagnosis{kind: kindConfig, missing: true, reason: "the subscription does not exist and automatic creation is disabled", fix: "create it, or enable allowAutoSubscriptionCreation"}},
	{wire.InvalidTopicName, "", diagnosis{kind: kindConfig, reason: "the broker rejected the topic name", fix: "correct the name"}},
	{wire.TopicTerminated, "", diagnosis{kind: kindConfig, reason: "the topic is terminated and accepts no more messages", fix: "use another topic"}},
	{wire.IncompatibleSchema, "", diagnosis{kind: kindConfig, reason: "the topic's schema is incompatible", fix: "set Publisher.Schema; for dead letters, allow the consumed topic's schema or disable schemaValidationEnforced"}},
	{wire.UnsupportedVersion, "", diagnosis{kind: kindConfig, reason: "the broker is too old or requires an unsupported feature, such as encryption", fix: "upgrade the broker, or remove the requirement"}},
	{"", msgNotPartitioned, diagnosis{kind: kindConfig, reason: "the name does not match the topic's partitioning", fix: "check the -partition-N suffix of the name"}},
	{"", msgPartitioned, diagnosis{kind: kindConfig, reason: "the name does not match the topic's partitioning", fix: "check the -partition-N suffix of the name"}},
	{wire.QuotaExceededError, "", blockedByQuota},
	{wire.QuotaExceededException, "", blockedByQuota},
	{wire.NotAllowed, msgMessageSize, diagnosis{kind: kindRejected, reason: "message size limit exceeded (maxMessageSize)", fix: "raise the limit, or publish smaller messages"}},
	{wire.NotAllowed, msgDeliveryDelay, diagnosis{kind: kindRejected, reason: "delay limit exceeded (delayed delivery policy)", fix: "raise the limit, or use a shorter delay"}},
	{wire.ServiceNotReady, "", diagnosis{}},
	{wire.MetadataError, "", diagnosis{}},
	{wire.PersistenceError, "", diagnosis{}},
	{wire.ConsumerNotFound, "", diagnosis{}},
	{wire.ConsumerAssignError, "", diagnosis{}},
	{wire.ProducerFenced, "", diagnosis{}},
}

// blockedByQuota describes an exceeded backlog quota. A copy treats it as a rejection, because the
// topic's consumers must make progress first, which can take days.
var blockedByQuota = diagnosis{kind: kindConfig, temporary: true, blocked: true, reason: "the topic's backlog quota is exceeded", fix: "consume the backlog, or raise the quota"}

// classify diagnoses err. A broker error that matches no rule is a rejection. permission is the one
// that the failed operation needs.
func classify(err error, permission string) diagnosis {
	var denied *handshakeError
	switch {
	case err == nil:
		return diagnosis{}
	case errors.As(err, &denied) && denied.isAuth() && denied.anonymous:
		return diagnosis{kind: kindConfig, code: wire.AuthenticationError, reason: "the broker requires authentication", fix: "set Config.Token, TokenSource or Authentication"}
	case errors.As(err, &denied) && denied.isAuthOutage():
		return diagnosis{kind: kindConfig, code: wire.AuthenticationError, temporary: true, reason: "the broker's authentication service is unavailable", fix: "check the broker's log"}
	case errors.As(err, &denied) && denied.isAuth():
		f := errorRules[0].result
		f.code = wire.AuthenticationError
		return f
	case errors.As(err, new(*credentialsError)):
		return diagnosis{kind: kindConfig, code: wire.AuthenticationError, temporary: true, reason: "the credentials could not be loaded", fix: "check Config.TokenSource or Config.Authentication"}
	case clientlib.IsInvalidMessage(err):
		return diagnosis{kind: kindRejected, reason: "message size limit of the broker exceeded", fix: "publish smaller messages, or set Publisher.Chunks"}
	}
	if other, ok := errors.AsType[*permissionError](err); ok {
		permission = other.permission
	}
	unknown := diagnosis{}
	for _, a := range clientlib.ServerErrors(err) {
		for _, r := range errorRules {
			if strings.HasPrefix(a.Code, r.code) && strings.Contains(a.Message, r.fragment) {
				f := r.result
				f.code = a.Code
				if f.fix == grantFix {
					f.reason = fmt.Sprintf(missingPermission, permission)
					f.fix = fmt.Sprintf(grantFix, permission)
				}
				return f
			}
		}
		unknown = diagnosis{kind: kindRejected, code: a.Code}
	}
	if unknown.code == "" && clientlib.IsSchemaRejection(err) {
		return diagnosis{kind: kindRejected, code: wire.IncompatibleSchema, reason: "incompatible schema", fix: "allow the message's schema on the topic"}
	}
	return unknown
}

// configError returns the diagnosis as a ConfigError, or nil if the broker is unavailable. A rejection
// is marked Transient, because its cause may be unknown.
func (f diagnosis) configError(source, setting string, err error) error {
	switch f.kind {
	case kindUnavailable:
		return nil
	case kindRejected:
		f.temporary = true
		f.reason = cmp.Or(f.reason, "the broker rejected the request")
		f.fix = cmp.Or(f.fix, "check the broker's error and log")
	}
	return &settle.ConfigError{Source: source, Setting: setting, Reason: f.reason, Fix: f.fix, Err: err, Transient: f.temporary}
}

// asRefused returns a send error as a RefusedError, or nil if the broker is unavailable. The reason
// names the topic and the broker's error code, and contains no message data.
func (f diagnosis) asRefused(topic string, err error) error {
	if f.kind == kindUnavailable {
		return nil
	}
	detail := f.reason
	switch {
	case detail == "":
		detail = f.code
	case f.code != "":
		detail += " (" + f.code + ")"
	}
	if f.fix != "" {
		err = fmt.Errorf("%w; %s", err, f.fix)
	}
	return &settle.RefusedError{Reason: fmt.Sprintf("topic %q: %s", topic, detail), Err: err}
}

// hasServerError reports whether err contains a broker error with the given code and message fragment.
func hasServerError(err error, code, fragment string) bool {
	if err == nil {
		return false
	}
	for _, a := range clientlib.ServerErrors(err) {
		if strings.HasPrefix(a.Code, code) && strings.Contains(a.Message, fragment) {
			return true
		}
	}
	return false
}

// isTypeConflict reports whether the subscription has consumers of another type.
func isTypeConflict(err error) bool { return hasServerError(err, wire.ConsumerBusy, msgOtherType) }

// isConsumerBusy reports whether the subscription exists but cannot be joined.
func isConsumerBusy(err error) bool { return hasServerError(err, wire.ConsumerBusy, "") }

// isNotReady reports whether a reachable broker cannot serve a topic at the moment, as while the topic
// moves to another broker. When that happens to one topic, the library closes the connection, which
// also fails the requests for other topics.
func isNotReady(err error) bool {
	f := classify(err, permProduce)
	if f.kind != kindUnavailable {
		return false
	}
	switch f.code {
	case wire.ServiceNotReady, wire.MetadataError, wire.TooManyRequests:
		return true
	}
	for ; err != nil; err = errors.Unwrap(err) {
		if clientlib.IsConnectionClosed(err) {
			return true
		}
	}
	return false
}

// wrapBlocked adds settle.ErrBlocked to err if the topic's backlog quota is exceeded.
func wrapBlocked(err error) error {
	if classify(err, permProduce).blocked {
		return fmt.Errorf("%w: %w", settle.ErrBlocked, err)
	}
	return err
}
