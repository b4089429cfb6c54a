package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestParseURL_AcceptsSchemeBeforeDSN(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"mysql:u@tcp(h)/db": "u@tcp(h)/db", "MariaDB:u@unix(/run/s)/db": "u@unix(/run/s)/db", "mysql:u@/db": "u@/db",
		"mysql:u:p@tcp(h)/db": "u:p@tcp(h)/db", "mysql:u:@tcp(h)/db": "u:@tcp(h)/db", "mysql://u@tcp(h)/db": "u@tcp(h)/db", "mysql:tcp(h)/db": "tcp(h)/db",
	} {
		_, dsn, err := parseURL(text)
		require.NoError(t, err, text)
		assert.Equal(t, want, dsn)
	}
}

// The DSN of a user named mysql starts with "mysql:", which is parsed as a scheme. The password is
// then sent as the user name, and the server's error must not reveal it.
func TestURL_PasswordTakenForUserIsNotPrinted(t *testing.T) {
	t.Parallel()
	for _, s := range []services.Service{services.MySQL, services.MariaDB} {
		t.Run(string(s), func(t *testing.T) {
			dsn := services.URL(t, s)
			address := dsn[strings.LastIndexByte(dsn, '@'):]
			for _, password := range []string{"s3cret", "s3cret'@'s3cret", "s3cret" + strings.Repeat("x", 200)} {
				for _, command := range []string{"queues", "depth orders", "dead list orders.dead", "status"} {
					a := call(t, "", append([]string{"-url", "mysql:" + password + address}, strings.Fields(command)...)...)
					assert.NotZero(t, a.code, command)
					assert.NotContains(t, a.out+a.errs, "s3cret", command)
				}
			}
			assert.Contains(t, call(t, "", "-url", "mysql:s3cret"+address, "queues").errs, "write mysql://user:password@host/database")
			assert.Contains(t, call(t, "", "-url", "mysql:absent:wrong"+address, "queues").errs, "'absent'")
		})
	}
}
