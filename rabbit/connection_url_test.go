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

func TestURL_IneffectiveSettingIsRejected(t *testing.T) {
	t.Parallel()
	secure := new(tls.Config)
	callback := func(context.Context) (Credentials, error) { return Credentials{}, nil }
	for _, c := range []struct {
		urls          string
		config        Config
		setting, want string
	}{
		{"amqp://u:Kx7@h", Config{TLS: secure}, "URLs[0]", "Config.TLS"},
		{"amqps://u:Kx7@h1 amqp://u:Kx7@h2", Config{TLS: secure}, "URLs[1]", "Config.TLS"},
		{"amqps://u:Kx7@h1 amqp://u:Kx7@h2", Config{}, "URLs[1]", "amqps://"},
		{"amqp://u:Kx7@h1 amqps://u:Kx7@h2", Config{}, "URLs[0]", "amqps://"},
		{"amqp://h", Config{TLS: secure, ManagementURL: "https://u:Kx7@h"}, "URLs[0]", "Config.TLS"},
		{"amqps://h", Config{TLS: secure, ManagementURL: "http://u:Kx7@h"}, "ManagementURL", "https://"},
		{"amqps://h?cacertfile=ca.pem", Config{ManagementURL: "HTTP://u:Kx7@h"}, "ManagementURL", "https://"},
		{"amqp://h?cacertfile=ca.pem", Config{}, "URLs[0]", "amqps://"},
		{"amqp://h?certfile=c.pem&keyfile=c.pem", Config{}, "URLs[0]", "amqps://"},
		{"amqp://h?server_name_indication=h", Config{}, "URLs[0]", "amqps://"},
		{"amqp://h?verify=verify_peer", Config{}, "URLs[0]", "amqps://"},
		{"amqp://h?ssl=true", Config{}, "URLs[0]", "unknown parameter ssl"},
		{"amqps://h?cacert=ca.pem", Config{}, "URLs[0]", "cacertfile"},
		{"amqps://h?cacertfile=a.pem&cacertfile=b.pem", Config{}, "URLs[0]", "repeated"},
		{"amqps://h?cacertfile=ca.pem", Config{TLS: secure}, "URLs[0]", "Config.TLS"},
		{"amqps://h?certfile=c.pem", Config{}, "URLs[0]", "keyfile"},
		{"amqps://h?keyfile=c.pem", Config{}, "URLs[0]", "certfile"},
		{"amqps://h?verify=verify_none", Config{}, "URLs[0]", "always verified"},
		{"amqps://h?verify=verify_peer", Config{TLS: &tls.Config{InsecureSkipVerify: true}}, "URLs[0]", "Config.TLS"},
		{"amqps://u:p@h/vhost#Kx7?cacertfile=ca.pem", Config{}, "URLs[0]", "%23"},
		{"amqps://h?auth_mechanism=external", Config{Credentials: callback}, "URLs[0]", "Config.Credentials"},
		{"amqp://h?frame_max=4096", Config{}, "URLs[0]", "8192"},
		{"amqp://h?frame_max=0x1000", Config{}, "URLs[0]", "whole number"},
		{"amqp://h?connection_timeout=-1", Config{}, "URLs[0]", "milliseconds"},
	} {
		c.config.URLs = strings.Fields(c.urls)
		_, err := New(c.config)
		var config *settle.ConfigError
		if assert.ErrorAs(t, err, &config, c.urls) {
			assert.Equal(t, c.setting, config.Setting, c.urls)
			assert.ErrorContains(t, err, c.want, c.urls)
			assert.NotContains(t, err.Error(), "Kx7", c.urls)
		}
	}
}

func TestURL_AgreeingSettingsAreAccepted(t *testing.T) {
	t.Parallel()
	for raw, change := range map[string]func(*Config){
		"amqps://h?verify=verify_peer":     func(c *Config) { c.TLS = new(tls.Config) },
		"amqps://h":                        func(c *Config) { c.ManagementURL = "http://u:p@h" },
		"amqp://h":                         func(c *Config) { c.ManagementURL = "https://u:p@h" },
		"amqp://h?heartbeat=5&heartbeat=5": nil,
		"amqp://h?auth_mechanism=external": nil, // a sidecar may add TLS
		"amqps://u:p@h?auth_mechanism=external&auth_mechanism=plain": nil,
	} {
		_, log := testBroker(t, raw, change)
		assert.Empty(t, log.String(), raw)
	}
}

func TestURL_OverriddenSettingIsLogged(t *testing.T) {
	t.Parallel()
	withCallback := func(c *Config) {
		c.Credentials = func(context.Context) (Credentials, error) { return Credentials{}, nil }
	}
	for _, c := range []struct {
		url         string
		change      func(*Config)
		setting, by string
	}{
		{"amqp://h?heartbeat=5", func(c *Config) { c.Heartbeat = time.Second }, "Config.Heartbeat", "heartbeat"},
		{"amqp://h?connection_timeout=5", func(c *Config) { c.DialTimeout = time.Second }, "Config.DialTimeout", "connection_timeout"},
		{"amqp://u:Kx7@h", withCallback, `"URL password"`, "Config.Credentials"},
		{"amqps://u:Kx7@h?auth_mechanism=external", nil, `"URL password"`, "external"},
	} {
		_, log := testBroker(t, c.url, c.change)
		assert.Contains(t, log.String(), `level=WARN msg="rabbit: connection setting overridden"`, c.url)
		assert.Contains(t, log.String(), "setting="+c.setting, c.url)
		assert.Contains(t, log.String(), c.by, c.url)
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
		"amqp://user:%s@host", "amqps://user:%s@host:5671/vhost?heartbeat=5", "amqp://:%s@host/?channel_max=1",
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
