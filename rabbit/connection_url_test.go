package rabbit

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
)

func TestURL_AmbiguousIsRejected(t *testing.T) {
	t.Parallel()
	for raw, reason := range map[string]string{
		"amqp://u:Kx7@h/,amqp://u:Kx7@h/": "several URLs",
		"amqp://u:Kx7@h;AMQPS://u:Kx7@h":  "several URLs",
		"amqp://u:Kx7@h1,h2/":             "several hosts",
		"amqp://u:Kx7@h1:1,h2:2/":         "several hosts",
		"amqp://u:Kx7@Tm#9@h":             "unescaped #",
		"amqp://u:a@Kx7/9@h":              "@ after",
		"amqp://u:12?Kx7@h":               "@ after",
		"amqp://u%3AKx7@h":                "colon",
		"amqp:u:Kx7@h":                    "does not begin",
		"amqp://u:Kx7@h/\n":               "line break",
		"amqp://h/?password=a&Kx7=b":      "credentials in query",
		"amqp://h/?heartbeat=5;Kx7=1":     "malformed query",
		"amqps://h/?certfile=%Kx7":        "malformed query",
		"amqp://h/?heartbeat=10s":         "invalid heartbeat",
		"amqp://h/?channel_max=70000":     "invalid channel_max",
	} {
		_, err := New(Config{URLs: []string{raw}})
		var config *settle.ConfigError
		if assert.ErrorAs(t, err, &config, raw) {
			assert.Contains(t, config.Reason, reason, raw)
			assert.NotContains(t, err.Error(), "Kx7", raw)
		}
	}
}

func TestURL_Accepted(t *testing.T) {
	t.Parallel()
	for raw, want := range map[string]string{
		"amqp://":                  "guest guest localhost:5672 /",
		"AMQPS://u:p@h":            "u p h:5671 /",
		"amqp://u:p@ss@h:1/%2F":    "u p@ss h:1 /",
		"amqp://u:p@[::1]/a%40b/c": "u p [::1]:5672 a@b/c",
		"amqps://u:p@h/v?cacertfile=/home/a@b/ca.pem&verify=verify_peer": "u p h:5671 v",
	} {
		b, log := testBroker(t, raw, nil)
		n := b.nodes[0]
		assert.Equal(t, want, strings.Join([]string{n.uri.Username, n.uri.Password, n.addr, n.uri.Vhost}, " "), raw)
		assert.Empty(t, log.String(), raw)
	}
}

func TestURL_IgnoredSettingIsLogged(t *testing.T) {
	t.Parallel()
	withTLS := func(c *Config) { c.TLS = new(tls.Config) }
	withCallback := func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) { return Credentials{}, nil }
	}
	for _, c := range []struct {
		url           string
		change        func(*Config)
		setting, hint string
	}{
		{"amqp://h", withTLS, "Config.TLS", "amqps://"},
		{"amqp://h?cacertfile=ca.pem", nil, "cacertfile", "amqps://"},
		{"amqps://h?cacertfile=ca.pem", withTLS, "cacertfile", "Config.TLS"},
		{"amqps://h?certfile=c.pem", nil, "certfile", "keyfile"},
		{"amqps://h?verify=verify_none", nil, "verify", "always verified"},
		{"amqp://h?frame_max=4096", nil, "frame_max", "8192"},
		{"amqp://h?frame_max=0x1000", nil, "frame_max", "whole number"},
		{"amqp://h?connection_timeout=-1", nil, "connection_timeout", "milliseconds"},
		{"amqp://u:p@h/vhost?heartbeat=5#Kx7", nil, `"URL fragment"`, "%23"},
		{"amqp://h?heartbeet=5", nil, "heartbeet", "heartbeat"},
		{"amqp://h?heartbeat=5&heartbeat=6", nil, "heartbeat", "repeated"},
		{"amqp://h?heartbeat=5", func(c *Config) { c.Heartbeat = time.Second }, "Config.Heartbeat", "overrides"},
		{"amqp://h?connection_timeout=5", func(c *Config) { c.DialTimeout = time.Second }, "Config.DialTimeout", "overrides"},
		{"amqp://u:Kx7@h", withCallback, `"URL password"`, "Config.Credentials"},
		{"amqps://h?auth_mechanism=external", withCallback, "Config.Credentials", "client certificate"},
	} {
		_, log := testBroker(t, c.url, c.change)
		assert.Contains(t, log.String(), `level=WARN msg="rabbit: connection setting ignored"`, c.url)
		assert.Contains(t, log.String(), "setting="+c.setting, c.url)
		assert.Contains(t, log.String(), c.hint, c.url)
		assert.NotContains(t, log.String(), "Kx7", c.url)
	}
}

func TestURL_ParametersApply(t *testing.T) {
	t.Parallel()
	server := services.URL(t, services.Rabbit)
	b, _ := testBroker(t, server+"?heartbeat=7&channel_max=9&frame_max=16384&auth_mechanism=amqplain", nil)
	c, err := b.consuming.get(within(t))
	require.NoError(t, err)
	assert.Equal(t, 7*time.Second, c.Config.Heartbeat)
	assert.EqualValues(t, 9, c.Config.ChannelMax)
	assert.Equal(t, 16384, c.frameMax)
	assert.Equal(t, "AMQPLAIN", c.Config.SASL[0].Mechanism())

	line := faults.Proxy(t, server)
	line.Blackhole()
	b, _ = testBroker(t, line.URL()+"?connection_timeout=50", nil)
	_, err = b.consuming.get(within(t))
	assert.ErrorContains(t, err, "dial timeout of 50ms")
}

// Whether or not the password is escaped, no piece of it reaches an error or the log. Nothing is
// dialled: the Dial function fails.
func TestURL_PasswordNeverLeaks(t *testing.T) {
	t.Parallel()
	pieces := []string{"Zq7x", "kW9v", "48213"}
	special := strings.Split(`@ : / ? # % & = , ; [ ] \ " + %41 %zz :// ü amqp:// ?heartbeat=`, " ")
	passwords := rapid.SliceOfN(rapid.OneOf(rapid.SampledFrom(pieces), rapid.SampledFrom(append(special, " ", "\n"))), 1, 8)
	forms := []string{
		"amqp://user:%s@host", "amqps://user:%s@host:5671/vhost?heartbeat=5", "amqp://:%s@host/?unknown=1",
		"amqp://user:%[1]s@host/,amqp://user:%[1]s@host/", "user:%s@host", "amqp://host/?password=%s",
	}
	rapid.Check(t, func(t *rapid.T) {
		password := strings.Join(passwords.Draw(t, "password"), "")
		escaped := strings.TrimPrefix(url.UserPassword("", password).String(), ":")
		for i, form := range forms {
			for _, written := range []string{password, escaped} {
				log := new(logBuffer)
				b, err := New(Config{
					URLs: []string{fmt.Sprintf(form, written)}, Logger: slog.New(slog.NewTextHandler(log, nil)),
					Dial: func(_ context.Context, _, address string) (net.Conn, error) {
						return nil, errors.New("no route to " + address)
					},
				})
				if written == escaped && i < 3 {
					require.NoError(t, err)
					require.Equal(t, password, b.nodes[0].uri.Password)
				}
				printable := "" // the parts that errors may name once a server answers
				if err == nil {
					_, err = b.consuming.get(context.Background())
					printable = b.nodes[0].uri.Username + " " + b.nodes[0].uri.Vhost
					require.NoError(t, b.Close(context.Background()))
				}
				for _, piece := range pieces {
					require.NotContains(t, fmt.Sprint(err, log, printable), piece, form)
				}
			}
		}
	})
}
