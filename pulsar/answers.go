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

// This file decides what an answer of the broker, or of the client library, is: away,
// refused or set-up. Every path asks it: opening, copying, acknowledging, publishing.

// kind is which of the three an answer is.
type kind uint8

const (
	isAway    kind = iota // no answer, or one that says nothing about this message
	isRefused             // an answer about this message, or this topic
	isSetUp               // an answer that would be the same for every message
)

// finding is what an error means.
type finding struct {
	kind    kind
	word    string // the broker's; empty: the library's own
	reason  string // in our words; empty: there are none
	fix     string
	mayPass bool // without a change by anybody
	blocked bool // the broker takes no messages of anybody there now
}

// rule is a row of the table: the first whose word begins the broker's and whose
// part is in its sentence says what it means.
type rule struct {
	word, part string
	is         finding
}

// The rights that a role may need on a topic.
const (
	toConsume = "consume"
	toProduce = "produce"
)

const (
	missingRight = "the role lacks the %s permission"
	grantFix     = "grant the role %q on the topic or its namespace"
)

// needs is an error of what wants another right than that which its caller asks for.
type needs struct {
	right string
	err   error
}

func (e *needs) Error() string { return e.err.Error() }
func (e *needs) Unwrap() error { return e.err }

// Fragments of the broker's error messages, for cases that share a code. They were taken from brokers
// 3.0.2 and 4.0.7.
const (
	saidOtherType      = "Subscription is of different type"
	saidConsumersTopic = "Topic reached max consumers limit"
	saidConsumersSub   = "Subscription reached max consumers limit"
	saidProducers      = "reached max producers limit"
	saidSubscriptions  = "maximum number of subscriptions"
	saidTopics         = "maximum number of topics"
	saidPermission     = "permission"
	saidNotPartitioned = "is already a non-partitioned topic"
	saidPartitioned    = "is a partitioned topic"
	saidMessageSize    = "maximum message size"
	saidDelivery       = "delivery delay"
	saidType           = "doesn't support"
	saidStored         = "Durable subscription with the same name"
	saidUnstored       = "NonDurable subscription with the same name"
)

var rules = []rule{
	{wire.AuthenticationError, "", finding{kind: isSetUp, reason: "authentication failed", fix: "check Config.Token, TokenSource or Authentication: the credentials may be wrong or expired"}},
	{wire.AuthorizationError, "", finding{kind: isSetUp, reason: missingRight, fix: grantFix}},
	{wire.NotAllowed, saidPermission, finding{kind: isSetUp, reason: missingRight, fix: grantFix}},
	{wire.NotAllowed, saidType, finding{kind: isSetUp, reason: "the subscription type is not allowed on the topic", fix: "use another Type, or add it to subscriptionTypesEnabled of the namespace or topic"}},
	{wire.NotAllowed, saidUnstored, finding{kind: isSetUp, mayPass: true, reason: "a non-durable subscription with the same name exists", fix: "use another SubscriptionName, or stop the reader"}},
	{wire.ConsumerBusy, saidOtherType, finding{kind: isSetUp, reason: "the subscription has consumers of another type", fix: "use the same Type, or another SubscriptionName"}},
	{wire.ConsumerBusy, saidConsumersTopic, finding{kind: isSetUp, mayPass: true, reason: "the topic has reached its consumer limit", fix: "raise maxConsumersPerTopic of the namespace or topic, or run fewer consumers"}},
	{wire.ConsumerBusy, saidConsumersSub, finding{kind: isSetUp, mayPass: true, reason: "the subscription has reached its consumer limit", fix: "raise maxConsumersPerSubscription of the namespace or topic, or run fewer consumers"}},
	{wire.ConsumerBusy, "", finding{kind: isSetUp, mayPass: true, reason: "another consumer holds the exclusive subscription", fix: "stop that consumer, or use Failover or Shared for both"}},
	{wire.ProducerBusy, saidProducers, finding{kind: isSetUp, mayPass: true, reason: "the topic has reached its producer limit", fix: "raise maxProducersPerTopic of the namespace or topic, or run fewer producers"}},
	{wire.ProducerBusy, "", finding{kind: isSetUp, mayPass: true, reason: "a producer with the same name is connected", fix: "wait until the broker detects that its connection is closed"}},
	{"", saidSubscriptions, finding{kind: isSetUp, mayPass: true, reason: "the topic has reached its subscription limit", fix: "raise maxSubscriptionsPerTopic of the namespace or topic, or delete a subscription"}},
	{"", saidTopics, finding{kind: isSetUp, mayPass: true, reason: "the namespace has reached its topic limit", fix: "raise maxTopicsPerNamespace, or delete a topic"}},
	{wire.TooManyRequests, "", finding{reason: "the broker has too many requests"}},
	{wire.TopicNotFound, "", finding{kind: isSetUp, reason: "the topic, namespace or tenant does not exist", fix: "create it, or correct the name"}},
	{wire.SubscriptionNotFound, "", finding{kind: isSetUp, reason: "the subscription does not exist and automatic creation is disabled", fix: "create it, or enable allowAutoSubscriptionCreation"}},
	{wire.InvalidTopicName, "", finding{kind: isSetUp, reason: "the broker rejected the topic name", fix: "correct the name"}},
	{wire.TopicTerminated, "", finding{kind: isSetUp, reason: "the topic is terminated and accepts no more messages", fix: "use another topic"}},
	{wire.IncompatibleSchema, "", finding{kind: isSetUp, reason: "the topic's schema is incompatible", fix: "set Publisher.Schema; for dead letters, allow the consumed topic's schema or disable schemaValidationEnforced"}},
	{wire.UnsupportedVersion, "", finding{kind: isSetUp, reason: "the broker is too old or requires an unsupported feature, such as encryption", fix: "upgrade the broker, or remove the requirement"}},
	{"", saidNotPartitioned, finding{kind: isSetUp, reason: "the name does not match the topic's partitioning", fix: "check the -partition-N suffix of the name"}},
	{"", saidPartitioned, finding{kind: isSetUp, reason: "the name does not match the topic's partitioning", fix: "check the -partition-N suffix of the name"}},
	{wire.QuotaExceededError, "", blockedByQuota},
	{wire.QuotaExceededException, "", blockedByQuota},
	{wire.NotAllowed, saidMessageSize, finding{kind: isRefused, reason: "message size limit exceeded (maxMessageSize)", fix: "raise the limit, or publish smaller messages"}},
	{wire.NotAllowed, saidDelivery, finding{kind: isRefused, reason: "delay limit exceeded (delayed delivery policy)", fix: "raise the limit, or use a shorter delay"}},
	{wire.ServiceNotReady, "", finding{}},
	{wire.MetadataError, "", finding{}},
	{wire.PersistenceError, "", finding{}},
	{wire.ConsumerNotFound, "", finding{}},
	{wire.ConsumerAssignError, "", finding{}},
	{wire.ProducerFenced, "", finding{}},
}

// A quota that is used up is refused if a copy is to go: consumers of that topic have to
// take something first, which may be days from now.
var blockedByQuota = finding{kind: isSetUp, mayPass: true, blocked: true, reason: "the topic's backlog quota is exceeded", fix: "consume the backlog, or raise the quota"}

// classify says what an error means. What the broker says in words that are not in
// the table is refused. right is what was asked for.
func classify(err error, right string) finding {
	var denied *refusal
	var unsaid *credentialsError
	switch {
	case err == nil:
		return finding{}
	case errors.As(err, &denied) && denied.credentials() && denied.nameless:
		return finding{kind: isSetUp, word: wire.AuthenticationError, reason: "the broker requires authentication", fix: "set Config.Token, TokenSource or Authentication"}
	case errors.As(err, &denied) && denied.passing():
		return finding{kind: isSetUp, word: wire.AuthenticationError, mayPass: true, reason: "the broker's authentication service is unavailable", fix: "check the broker's log"}
	case errors.As(err, &denied) && denied.credentials():
		f := rules[0].is
		f.word = wire.AuthenticationError
		return f
	case errors.As(err, &unsaid):
		return finding{kind: isSetUp, word: wire.AuthenticationError, mayPass: true, reason: "the credentials could not be loaded", fix: "check Config.TokenSource or Config.Authentication"}
	case clientlib.IsInvalidMessage(err):
		return finding{kind: isRefused, reason: "message size limit of the broker exceeded", fix: "publish smaller messages, or set Publisher.Chunks"}
	}
	var other *needs
	if errors.As(err, &other) {
		right = other.right
	}
	unknown := finding{}
	for _, a := range clientlib.ServerErrors(err) {
		for _, r := range rules {
			if strings.HasPrefix(a.Code, r.word) && strings.Contains(a.Message, r.part) {
				f := r.is
				f.word = a.Code
				if f.fix == grantFix {
					f.reason, f.fix = fmt.Sprintf(missingRight, right), fmt.Sprintf(grantFix, right)
				}
				return f
			}
		}
		unknown = finding{kind: isRefused, word: a.Code}
	}
	if unknown.word == "" && clientlib.IsSchemaRejection(err) {
		return finding{kind: isRefused, word: wire.IncompatibleSchema, reason: "incompatible schema", fix: "allow the message's schema on the topic"}
	}
	return unknown
}

// config is the finding as a ConfigError; nil if the broker is away. What it refuses in words
// that nobody knows may pass.
func (f finding) config(source, setting string, err error) error {
	switch f.kind {
	case isAway:
		return nil
	case isRefused:
		f.mayPass = true
		f.reason, f.fix = cmp.Or(f.reason, "the broker rejected the request"), cmp.Or(f.fix, "check the broker's error and log")
	}
	return &settle.ConfigError{Source: source, Setting: setting, Reason: f.reason, Fix: f.fix, Err: err, MayPass: f.mayPass}
}

// refusedBy is an error of a send as a RefusedError, if the broker has answered; else
// nil. The reason names the topic and the broker's word, and nothing of a message.
func (f finding) refusedBy(topic string, err error) error {
	if f.kind == isAway {
		return nil
	}
	what := f.reason
	switch {
	case what == "":
		what = f.word
	case f.word != "":
		what += " (" + f.word + ")"
	}
	if f.fix != "" {
		err = fmt.Errorf("%w; %s", err, f.fix)
	}
	return &settle.RefusedError{Reason: fmt.Sprintf("topic %q: %s", topic, what), Err: err}
}

// said reports whether the broker's answers have one of that word whose sentence has the part.
func said(err error, word, part string) bool {
	if err == nil {
		return false
	}
	for _, a := range clientlib.ServerErrors(err) {
		if strings.HasPrefix(a.Code, word) && strings.Contains(a.Message, part) {
			return true
		}
	}
	return false
}

// otherType reports whether consumers of another type are on the subscription.
func otherType(err error) bool { return said(err, wire.ConsumerBusy, saidOtherType) }

// busy reports whether a subscription is there and cannot be joined.
func busy(err error) bool { return said(err, wire.ConsumerBusy, "") }

// blockedOr tells a topic whose backlog quota is used up, which may pass.
func blockedOr(err error) error {
	if classify(err, toProduce).blocked {
		return fmt.Errorf("%w: %w", settle.ErrBlocked, err)
	}
	return err
}
