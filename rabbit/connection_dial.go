package rabbit

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/panics"
)

// This file opens an AMQP connection to one node, and separates permanent from temporary errors.

// dialed is an open connection and the login that it was opened with.
type dialed struct {
	client *amqp.Connection
	raw    *bufferedConn
	login  Credentials
}

// dialNode opens a connection to one node. It returns by ctx's end or the dial
// timeout, and leaves nothing behind when it fails.
func (b *Broker) dialNode(ctx context.Context, n *node, name string) (d dialed, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, n.dialTimeout, fmt.Errorf("dial timeout of %v: %w", n.dialTimeout, context.DeadlineExceeded))
	defer cancel()
	if d.login, err = b.credentials(ctx, n); err != nil {
		return dialed{}, fmt.Errorf("rabbit: cannot connect to %s: %w", n.addr, err)
	}
	var secure *tls.Config
	if n.secure() {
		if secure, err = n.tlsConfig(b.config.TLS); err != nil {
			return dialed{}, err
		}
	}
	var stop func() bool
	d.raw, err = panics.Await(ctx, "Config.Dial", func() (*bufferedConn, error) {
		socket, err := b.config.Dial(ctx, "tcp", n.addr)
		if err != nil {
			return nil, err
		}
		// Closing the socket ends the AMQP handshake, which takes no context. It also cleans up
		// after an abandoned Dial.
		raw := newBufferedConn(socket)
		stop = context.AfterFunc(ctx, func() { raw.Close() })
		return raw, nil
	})
	if err == nil {
		d.client, err = handshake(ctx, d.raw, secure, n.amqpConfig(name, d.login))
		if stop() && err == nil {
			return d, nil
		}
		d.raw.Close()
	}
	if ctx.Err() != nil && !errors.Is(err, context.Cause(ctx)) {
		err = context.Cause(ctx)
	}
	return dialed{}, b.dialError(n, d.login.Username, err)
}

// handshake runs the TLS handshake, unless secure is nil, and then the AMQP handshake.
func handshake(ctx context.Context, socket net.Conn, secure *tls.Config, config amqp.Config) (*amqp.Connection, error) {
	if secure == nil {
		return openFiltered(socket, config)
	}
	encrypted, err := startTLS(ctx, socket, secure)
	if err != nil {
		return nil, err
	}
	client, err := openFiltered(encrypted, config)
	if err != nil {
		return nil, encrypted.cause(err)
	}
	return client, nil
}

func (n *node) amqpConfig(name string, login Credentials) amqp.Config {
	config := amqp.Config{
		Vhost: n.uri.Vhost, Heartbeat: n.heartbeat, ChannelMax: n.uri.ChannelMax, FrameSize: n.frameMax, Locale: "en_US",
		Properties: amqp.Table{"product": "settle", "platform": "golang"},
	}
	config.Properties.SetClientConnectionName(name)
	mechanisms := n.uri.AuthMechanism
	if len(mechanisms) == 0 {
		mechanisms = []string{"PLAIN"}
	}
	for _, name := range mechanisms {
		config.SASL = append(config.SASL, newMechanism(name, login, config.Properties))
	}
	return config
}

// dialError names the node and explains a failed dial. It returns a *settle.ConfigError if the
// server or TLS rejects these settings. Any other error means that the server is unavailable.
func (b *Broker) dialError(n *node, user string, err error) error {
	config := tlsConfigError(err)
	if reply, ok := errors.AsType[*amqp.Error](err); ok {
		config = b.loginError(n, user, reply)
		if config == nil && !reply.Server {
			// amqp091-go only guesses why the peer hung up. Our mechanism asks the server to report
			// a failed login, so the cause is the network.
			text := "the connection ended during the handshake"
			if !n.secure() && reply != amqp.ErrCredentials && reply != amqp.ErrVhost {
				text += " (check that the port serves AMQP; a TLS port needs amqps://)"
			}
			err = &net.OpError{Op: "dial", Net: "tcp", Err: errors.New(text)}
		}
	}
	if config != nil {
		config.Source = "rabbit: " + n.addr
		config.Setting = cmp.Or(config.Setting, "URLs")
		config.Err = err
		return config
	}
	return fmt.Errorf("rabbit: cannot connect to %s: %w", n.addr, err)
}

// loginError explains a rejected login. It returns nil if reply is not about the login.
func (b *Broker) loginError(n *node, user string, reply *amqp.Error) *settle.ConfigError {
	vhost := n.uri.Vhost
	switch words := reply.Reason; {
	case reply == amqp.ErrSASL:
		return &settle.ConfigError{Reason: "the server offers none of the URL's authentication mechanisms", Fix: "change auth_mechanism in the URL, or enable the mechanism on the server"}
	case !reply.Server || isTemporary(reply):
		return nil
	case reply.Code == amqp.AccessRefused && b.config.Credentials != nil:
		return &settle.ConfigError{Setting: "Credentials", Reason: fmt.Sprintf("login failed for user %q", user), Fix: "check the password or token that Config.Credentials returns"}
	case reply.Code == amqp.AccessRefused:
		return &settle.ConfigError{Reason: fmt.Sprintf("login failed for user %q", user), Fix: "check the user and password in the URL; use Config.Credentials if they rotate"}
	case reply.Code != amqp.NotAllowed:
		return nil // 541 if the vhost is down, among others
	case strings.Contains(words, "limit (") && strings.HasSuffix(words, "is reached"):
		b.side.shared.Store(true)
		// The server may still count a connection that this client has lost.
		return &settle.ConfigError{Transient: true, Reason: "connection limit reached", Fix: "raise the limit of the user, vhost or node, or close other connections"}
	case strings.HasSuffix(words, "not found"):
		return &settle.ConfigError{Reason: fmt.Sprintf("the server has no vhost %q", vhost), Fix: "check the path of the URL, or create the vhost"}
	case reVhostDenied.MatchString(words), strings.HasSuffix(words, "..."): // the server truncates long names
		return &settle.ConfigError{Reason: fmt.Sprintf("user %q may not use vhost %q", user, vhost), Fix: "grant the user permissions on the vhost"}
	default:
		return &settle.ConfigError{Transient: true, Reason: fmt.Sprintf("user %q cannot open vhost %q at the moment", user, vhost), Fix: "see the server's reason"}
	}
}

// reVhostDenied matches any user, because a token or a certificate can supply the name.
var reVhostDenied = regexp.MustCompile(`refused for user '[^']*'$`)

// version is a RabbitMQ server version.
type version struct{ major, minor, patch int }

// parseVersion parses a version such as "4.3.6". Unreadable parts are 0.
func parseVersion(v any) (parsed version) {
	text, _ := v.(string)
	parts := strings.SplitN(text, ".", 3)
	for i, to := range []*int{&parsed.major, &parsed.minor, &parsed.patch} {
		if i < len(parts) {
			digits := parts[i]
			if end := strings.IndexFunc(digits, func(r rune) bool { return r < '0' || r > '9' }); end >= 0 {
				digits = digits[:end]
			}
			*to, _ = strconv.Atoi(digits)
		}
	}
	return parsed
}

func (v version) atLeast(major, minor int) bool {
	return v.major > major || v.major == major && v.minor >= minor
}

func (v version) String() string { return fmt.Sprintf("%d.%d.%d", v.major, v.minor, v.patch) }

// retryDelay returns the backoff after the given number of failures.
func retryDelay(failures int) time.Duration {
	return settle.Backoff{Base: 100 * time.Millisecond, Max: 5 * time.Second, Min: 50 * time.Millisecond}.Delay(failures)
}
