package cookbook

import (
	"context"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
)

func TestCredentials_ReadFromAMountedSecret(t *testing.T) {
	server, err := url.Parse(amqpURL(t)) // your amqp:// URL
	require.NoError(t, err)
	secret := filepath.Join(t.TempDir(), "login") // a "user:password" file that Kubernetes or Vault replaces
	require.NoError(t, os.WriteFile(secret, []byte(server.User.String()), 0o600))
	server.User = nil
	broker, err := rabbit.New(rabbit.Config{
		URLs: []string{server.String()},
		Credentials: func(context.Context) (rabbit.Credentials, error) { // called at each dial
			text, err := os.ReadFile(secret)
			user, password, _ := strings.Cut(strings.TrimSpace(string(text)), ":")
			// For OAuth 2, return Credentials{Password: token.AccessToken, Expires: token.Expiry}.
			return rabbit.Credentials{Username: user, Password: password}, err
		},
	})
	require.NoError(t, err)
	defer broker.Close(context.Background())
	publisher := &rabbit.Publisher{Broker: broker, Exchange: "amq.topic", DropUnroutable: true}
	require.NoError(t, publisher.Publish(t.Context(), settle.Message{To: "service.started"}))
}
