package kafka

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle"
)

// connectionError adds source to an error of the client library and removes secrets from it. It
// returns a ConfigError if the TLS or SASL settings are at fault.
func (b *Broker) connectionError(source string, err error) error {
	if err == nil {
		return nil
	}
	if _, ok := errors.AsType[*settle.ConfigError](err); ok {
		return err
	}
	config := &settle.ConfigError{Source: source, Err: b.redact(err)}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	_, notTLS := errors.AsType[tls.RecordHeaderError](err)
	_, hungUp := errors.AsType[*kgo.ErrFirstReadEOF](err)
	op, _ := errors.AsType[*net.OpError](err)
	switch {
	case errors.Is(err, kgo.ErrClientClosed) && b.ctx.Err() != nil:
		return closedError(source)
	case errors.Is(err, errNoToken):
		config.Setting = "Config.TokenSource"
		config.Reason = "it failed"
		config.Fix = "make it return a valid token"
		config.Transient = true
	case errors.Is(err, kerr.SaslAuthenticationFailed):
		config.Setting = "Config.SASL"
		config.Reason = "the broker rejected the credentials"
		config.Fix = "check Username and Password, or the token"
	case errors.Is(err, kerr.UnsupportedSaslMechanism), errors.Is(err, kerr.IllegalSaslState):
		config.Setting = "Config.SASL"
		config.Reason = "the listener does not offer this mechanism"
		config.Fix = "use the port of a SASL listener, and one of its sasl.enabled.mechanisms"
	case untrusted:
		config.Setting = "Config.TLS"
		config.Reason = "the broker's certificate is not trusted"
		config.Fix = "add its certificate authority to RootCAs, and use a host name that the certificate lists"
	case op != nil && op.Op == "remote error": // a TLS alert
		config.Setting = "Config.TLS"
		config.Reason = "the broker rejected the TLS handshake"
		config.Fix = "set Certificates to a client certificate that the broker trusts"
	case notTLS, hungUp, strings.Contains(err.Error(), "tls alert"):
		// A proxy in front of a broker that is starting closes connections too.
		config.Setting = "Config.Brokers"
		config.Reason = "the listener did not accept the connection"
		config.Fix = "set Config.TLS and Config.SASL to match the listener's security protocol"
		config.Transient = true
	default:
		return fmt.Errorf("%s: %w", source, config.Err)
	}
	return config
}

// checkTopicName returns why Kafka rejects a topic name, or "".
func checkTopicName(name string) string {
	invalid := func(r rune) bool {
		return !('a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' || r == '.' || r == '_' || r == '-')
	}
	if name == "" || name == "." || name == ".." || len(name) > 249 || strings.ContainsFunc(name, invalid) {
		return fmt.Sprintf("%.300q is not a topic name: use 1 to 249 letters, digits, dots, underscores and hyphens", name)
	}
	return ""
}

// describeTopic returns the current metadata of a topic. It returns a ConfigError for setting if the
// topic is missing or an operation on it is not permitted. The error for a missing topic wraps
// kerr.UnknownTopicOrPartition. It is no ConfigError if settle has just created the topic, so that a
// start waits for a slow broker.
func (b *Broker) describeTopic(ctx context.Context, source, setting, topic string, needs ...kmsg.ACLOperation) (*kmsg.MetadataResponseTopic, error) {
	if reason := checkTopicName(topic); reason != "" {
		return nil, &settle.ConfigError{Source: source, Setting: setting, Reason: reason}
	}
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = []kmsg.MetadataRequestTopic{{Topic: &topic}}
	request.IncludeTopicAuthorizedOperations = true
	ctx, cancel := context.WithTimeout(ctx, b.config.ConnectTimeout+b.config.OperationTimeout)
	defer cancel()
	response, err := request.RequestWith(ctx, b.client)
	if err == nil && len(response.Topics) != 1 {
		err = fmt.Errorf("the broker returned no metadata for topic %q", topic)
	}
	if err != nil {
		return nil, b.connectionError(source, err)
	}
	t := &response.Topics[0]
	err = kerr.ErrorForCode(t.ErrorCode)
	if _, isNew := b.created.Load(topic); isNew && errors.Is(err, kerr.UnknownTopicOrPartition) {
		return nil, fmt.Errorf("%s: topic %q was created, but the broker does not report it yet: %w", source, topic, err)
	}
	const unreported = -1 << 31
	denied := func(op kmsg.ACLOperation) bool { return t.AuthorizedOperations&(1<<op) == 0 }
	if err == nil && t.AuthorizedOperations != unreported && slices.ContainsFunc(needs, denied) {
		err = kerr.TopicAuthorizationFailed
	}
	if reason, fix := topicProblem(topic, err, needs...); reason != "" {
		return nil, &settle.ConfigError{Source: source, Setting: setting, Reason: reason, Fix: fix, Err: err}
	}
	return t, b.connectionError(source, err)
}

// topicProblem explains an error that means that a topic is missing or forbidden. It returns "" for
// any other error.
func topicProblem(topic string, err error, needs ...kmsg.ACLOperation) (reason, fix string) {
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition), errors.Is(err, kerr.UnknownTopicID):
		return fmt.Sprintf("topic %q does not exist", topic), "create it, for example with kafka-topics.sh --create --topic " + topic
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		fix = "create the topic if it is missing, and grant access with kafka-acls.sh --add --allow-principal User:NAME --topic " + topic
		for _, op := range needs {
			fix += " --operation " + op.String()
		}
		return fmt.Sprintf("a permission on topic %q is missing", topic), fix
	}
	return "", ""
}
