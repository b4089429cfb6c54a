package main

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestMySQLDSN_ConvertsURLs(t *testing.T) {
	for url, want := range map[string]string{
		"//app:a%40b%2Fc@db.example/shop":           "app:a@b/c@tcp(db.example:3306)/shop",
		"//app@[::1]:3307/shop?tls=true&timeout=5s": "app@tcp([::1]:3307)/shop?tls=true&timeout=5s",
		"app:secret@unix(/run/mysqld.sock)/shop":    "app:secret@unix(/run/mysqld.sock)/shop",
	} {
		dsn, err := mysqlDSN(url)
		assert.NoError(t, err)
		assert.Equal(t, want, dsn)
	}
	_, err := mysqlDSN("//app:sec%ret@db/shop")
	assert.ErrorContains(t, err, "percent-encode")
	assert.NotContains(t, err.Error(), "sec%ret")
}

func TestShellQuote_QuotesOnlyWhenNeeded(t *testing.T) {
	assert.Equal(t, "orders.dead", shellQuote("orders.dead"))
	assert.Equal(t, `'it'\''s; rm -rf $HOME'`, shellQuote("it's; rm -rf $HOME"))
	assert.Equal(t, "''", shellQuote(""))
}
