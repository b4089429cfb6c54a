package rabbit

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/internal/util/throttle"
)

// Credentials are the login that [Config].Credentials returns. Printing or logging a value does not
// reveal the password.
type Credentials struct {
	// Username defaults to the user in the URL. The OAuth 2 plugin ignores it.
	Username string
	// Password is the user's password or an OAuth 2 access token.
	Password string
	// Expires is when the token expires. If it is set, the Broker requests a new token after half
	// of the remaining time and sends it on the open connection (update-secret). Leave it zero for
	// a password.
	Expires time.Time
}

// String returns the credentials without the password.
func (c Credentials) String() string {
	return fmt.Sprintf("{Username:%q Password:(redacted)}", c.Username)
}

// GoString returns the credentials without the password, for the %#v verb.
func (c Credentials) GoString() string { return "rabbit.Credentials" + c.String() }

// LogValue implements [slog.LogValuer]. It omits the password.
func (c Credentials) LogValue() slog.Value { return slog.StringValue(c.String()) }

// credentials returns the current login for a node.
func (b *Broker) credentials(ctx context.Context, n *node) (login Credentials, err error) {
	if b.config.Credentials == nil {
		return Credentials{Username: n.uri.Username, Password: n.uri.Password}, nil
	}
	login, err = panics.Await(ctx, "Config.Credentials", func() (Credentials, error) {
		login, err := b.config.Credentials(ctx)
		if err != nil {
			err = fmt.Errorf("Config.Credentials failed: %w", err)
		}
		return login, err
	})
	login.Username = cmp.Or(login.Username, n.uri.Username)
	return login, err
}

// minRefreshPause is the least time between two requests for a token before it has expired.
const minRefreshPause = 100 * time.Millisecond

// refreshToken replaces the connection's token before it expires, until the connection ends. Each
// attempt waits for half of the remaining time, so there are several more after one that fails or
// that gets the same token from a cache.
func (c *conn) refreshToken(ctx context.Context, n *node, login Credentials) {
	logger := c.broker.logger.With("connection", c.role, "node", c.addr)
	var warnings throttle.Gate
	for late := 0; !login.Expires.IsZero(); {
		wait := max(time.Until(login.Expires)/2, minRefreshPause)
		if time.Now().After(login.Expires) {
			late++
			wait = retryDelay(late)
		}
		if !ctxtime.Sleep(ctx, wait) {
			return
		}
		asking, cancel := context.WithTimeout(ctx, n.dialTimeout)
		next, err := c.broker.credentials(asking, n)
		cancel()
		switch {
		case err != nil:
		case next.Username != login.Username:
			// A connection cannot change its user. The next dial logs in as the new one.
			logger.Info("rabbit: new user name applies from the next connection", "user", next.Username)
			return
		case next.Password != login.Password:
			// The server closes the connection if it rejects the token. During an alarm it does not
			// read the request at all.
			expires := login.Expires
			slow := time.AfterFunc(min(max(time.Until(expires)/2, time.Second), n.dialTimeout), func() {
				logger.Warn("rabbit: token refresh not answered", "expires", expires, "hint", "check the network and the server's memory and disk alarms")
			})
			err = c.UpdateSecret(next.Password, "token refresh")
			slow.Stop()
			if err == nil {
				late = 0
			}
		}
		if err == nil {
			login = next
		} else if c.broker.ctx.Err() == nil && warnings.Allow(warnInterval) {
			logger.Warn("rabbit: token refresh failed", "error", err, "expires", login.Expires,
				"hint", "make Config.Credentials return a valid token before the current one expires")
		}
	}
}

// mechanism is a SASL mechanism that also asks the server to report a failed login. amqp091-go
// does not announce that capability. Without it the server closes the socket after some seconds,
// which looks like a network failure.
type mechanism struct {
	amqp.Authentication
	properties amqp.Table // the client properties
}

// Response is called after the library has filled in the capabilities and before it sends them.
func (m *mechanism) Response() string {
	if capabilities, ok := m.properties["capabilities"].(amqp.Table); ok {
		capabilities["authentication_failure_close"] = true
	}
	return m.Authentication.Response()
}

// newMechanism returns nil for an unknown name.
func newMechanism(name string, login Credentials, properties amqp.Table) amqp.Authentication {
	var auth amqp.Authentication
	switch strings.ToUpper(name) {
	case "PLAIN":
		auth = &amqp.PlainAuth{Username: login.Username, Password: login.Password}
	case "AMQPLAIN":
		auth = &amqp.AMQPlainAuth{Username: login.Username, Password: login.Password}
	case "EXTERNAL":
		auth = &amqp.ExternalAuth{}
	default:
		return nil
	}
	return &mechanism{Authentication: auth, properties: properties}
}
