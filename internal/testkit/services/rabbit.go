package services

import (
	"cmp"
	"net/url"
	"strings"
	"testing"
)

// RabbitManagementURL returns the address of the management API of [Rabbit], with an administrator's
// login. Like [URL], it skips or fails the test if there is none.
func RabbitManagementURL(t testing.TB) string {
	t.Helper()
	URL(t, Rabbit)
	return lookup(t, Rabbit, "SETTLE_RABBIT_API_URL")
}

// RabbitVhost returns the virtual host in the address of a RabbitMQ server.
func RabbitVhost(t testing.TB, s Service) string {
	t.Helper()
	return cmp.Or(strings.TrimPrefix(parseURL(t, s).Path, "/"), "/")
}

// RabbitURLIn returns the address of another virtual host of a RabbitMQ server.
func RabbitURLIn(t testing.TB, s Service, vhost string) string {
	t.Helper()
	u := parseURL(t, s)
	u.Path = "/" + vhost
	return u.String()
}

func parseURL(t testing.TB, s Service) *url.URL {
	t.Helper()
	u, err := url.Parse(URL(t, s))
	if err != nil {
		t.Fatalf("services: %s is not a URL", variables[s])
	}
	return u
}
