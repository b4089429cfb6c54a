package kafka

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/settlemq/settle/internal/util/panics"
)

// Mechanism is a SASL mechanism, spelled as in Kafka's sasl.mechanism setting.
type Mechanism string

// The SASL mechanisms. Plain and OAuthBearer send the secret itself, so use them with TLS.
const (
	Plain       Mechanism = "PLAIN"
	ScramSHA256 Mechanism = "SCRAM-SHA-256"
	ScramSHA512 Mechanism = "SCRAM-SHA-512"
	OAuthBearer Mechanism = "OAUTHBEARER"
)

// checkCredentials verifies that the credentials are those that the mechanism needs.
func (config *Config) checkCredentials() error {
	const mechanisms = "set SASL to PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER"
	hasLogin := config.Username != "" || config.Password != ""
	switch config.SASL {
	case "":
		if hasLogin || config.TokenSource != nil {
			return invalidConfig("SASL", "credentials are set, but no mechanism", mechanisms)
		}
	case Plain, ScramSHA256, ScramSHA512:
		if config.Username == "" || config.Password == "" || config.TokenSource != nil {
			return invalidConfig("SASL", string(config.SASL)+" takes a user name and a password", "set Username and Password, and no TokenSource")
		}
	case OAuthBearer:
		if hasLogin || config.TokenSource == nil {
			return invalidConfig("SASL", "OAUTHBEARER takes a token", "set TokenSource, and no Username or Password")
		}
	default:
		return invalidConfig("SASL", "unknown mechanism", mechanisms)
	}
	return nil
}

// securityOptions returns the client options for TLS and SASL.
func (b *Broker) securityOptions() (options []kgo.Opt) {
	if b.config.TLS != nil {
		options = append(options, kgo.DialTLSConfig(b.config.TLS))
	}
	user := b.config.Username
	password := b.config.Password
	switch b.config.SASL {
	case Plain:
		options = append(options, kgo.SASL(plain.Auth{User: user, Pass: password}.AsMechanism()))
	case ScramSHA256:
		options = append(options, kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha256Mechanism()))
	case ScramSHA512:
		options = append(options, kgo.SASL(scram.Auth{User: user, Pass: password}.AsSha512Mechanism()))
	case OAuthBearer:
		options = append(options, kgo.SASL(oauth.Oauth(b.token)))
	}
	return options
}

// checkSecurityOptions rejects Config.ClientOptions that compete with Config.TLS or Config.SASL. The client
// library would use the last TLS configuration and the first mechanism.
func (b *Broker) checkSecurityOptions() error {
	if b.config.TLS != nil && b.client.OptValue(kgo.DialTLSConfig) != b.config.TLS {
		return invalidConfig("TLS", "kgo.DialTLSConfig or kgo.DialTLS in ClientOptions would replace it", "remove one of them")
	}
	if mechanisms, _ := b.client.OptValue(kgo.SASL).([]sasl.Mechanism); b.config.SASL != "" && len(mechanisms) > 1 {
		return invalidConfig("SASL", "ClientOptions has kgo.SASL too", "remove one of them; kgo.SASL takes several mechanisms")
	}
	return nil
}

// errNoToken marks a failure of Config.TokenSource.
var errNoToken = errors.New("no token")

// token calls Config.TokenSource, which may panic or ignore its context.
func (b *Broker) token(ctx context.Context) (oauth.Auth, error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.ConnectTimeout)
	defer cancel()
	token, err := panics.Await(ctx, "Config.TokenSource", func() (string, error) { return b.config.TokenSource(ctx) })
	b.secrets.add(token)
	if err == nil && token == "" {
		err = errors.New("the token is empty")
	}
	if err != nil {
		// Not wrapped: the library would take a timeout of the token server for one of its own.
		return oauth.Auth{}, fmt.Errorf("%w: %v", errNoToken, b.redact(err))
	}
	return oauth.Auth{Token: token}, nil
}

// secrets holds the password or the latest tokens of a Broker, because a server's error may quote them.
type secrets struct {
	mu     sync.Mutex // guards values
	values []string
}

func (s *secrets) add(secret string) {
	const keep = 8
	s.mu.Lock()
	defer s.mu.Unlock()
	if secret != "" && !slices.Contains(s.values, secret) {
		s.values = append(s.values[max(len(s.values)-keep+1, 0):], secret)
	}
}

func (s *secrets) redact(text string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, secret := range s.values {
		text = strings.ReplaceAll(text, secret, "[redacted]")
	}
	return text
}

// redact returns err without secrets in its text. errors.Is and errors.As still see through it.
func (b *Broker) redact(err error) error {
	if err == nil {
		return nil
	}
	if text := b.secrets.redact(err.Error()); text != err.Error() {
		return &redactedError{text, err}
	}
	return err
}

type redactedError struct {
	text  string
	cause error
}

func (e *redactedError) Error() string        { return e.text }
func (e *redactedError) Is(target error) bool { return errors.Is(e.cause, target) }
func (e *redactedError) As(target any) bool   { return errors.As(e.cause, target) }

// clientLogger forwards the client library's log at debug level, without secrets.
type clientLogger struct{ broker *Broker }

func (l clientLogger) Level() kgo.LogLevel {
	if l.broker.logger.Enabled(context.Background(), slog.LevelDebug) {
		return kgo.LogLevelInfo
	}
	return kgo.LogLevelNone
}

func (l clientLogger) Log(_ kgo.LogLevel, text string, pairs ...any) {
	attrs := []any{"text", l.broker.secrets.redact(text)}
	for i := 0; i+1 < len(pairs); i += 2 {
		attrs = append(attrs, fmt.Sprint(pairs[i]), l.broker.secrets.redact(fmt.Sprint(pairs[i+1])))
	}
	l.broker.logger.Debug("kafka client log", attrs...)
}
