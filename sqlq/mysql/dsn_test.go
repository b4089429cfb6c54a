package mysql

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func TestDSN_NeverLeaksThePassword(t *testing.T) {
	services.Extended(t)
	sqltest.Passwords(t, func(t *rapid.T, password string) {
		config, _, err := parseDSN("app:" + password + "@tcp(db.test:3306)/app?parseTime=true")
		require.NoError(t, err, password)
		require.Equal(t, password, config.Passwd)
		for _, form := range []string{
			"app:PW@tcp(db.test:3306)", "app:PW@tcp(db.test:3306)?parseTime=true", "app:PW@tcp(db.test/app", "app:PW@db.test:3306/app",
			"app:PW@db.test", "app:PW@tcp(db.test)/app?timeout=soon", "app:PW@tcp(db.test)/app?loc=Europe/Berlin",
			"mysql://app:PW@tcp(db.test)/app", "mysql://app:PW@db.test/app", "jdbc:mariadb://db.test/app?user=app&password=PW",
			"app@tcp(db.test)/app?password=PW", "Server=db.test;Uid=app;Pwd=PW", "host=db.test user=app password=PW",
		} {
			dsn := strings.Replace(form, "PW", password, 1)
			config, warnings, err := parseDSN(dsn)
			if err != nil {
				sqltest.NoSecret(t, dsn, err)
				continue
			}
			// Connection errors print these settings.
			sqltest.NoSecret(t, dsn, warnings, config.User, config.Net, config.Addr, config.DBName, config.Params)
		}
	})
}

func TestDSN_RejectedWithItsCause(t *testing.T) {
	services.Extended(t)
	for dsn, cause := range map[string]string{
		"mysql://u:p@tcp(db.test)/app":           "starts with mysql://",
		"mariadb://u:p@db.test:3306/app":         "starts with mariadb://",
		"u:p@db.test:3306/app":                   "tcp(host:port)",
		"u:p@tcp(db.test)":                       "no slash",
		"u:p@tcp(db.test)/app?strict=true":       "strict",
		"u:p@tcp(db.test)/app?loc=Europe/Berlin": "%2F",
		"u@tcp(db.test)/app?password=p":          "cannot be passed as parameters",
		"u:p@tcp(db.test)/app?tls=mine":          "unknown config name: mine",
	} {
		_, err := Open(dsn, Options{})
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config, dsn)
		assert.ErrorContains(t, err, cause, dsn)
	}
	for _, dsn := range []string{
		"", "/app", "u:p@/app", "u://p@tcp(db.test)/app?", "u:p@unix(/run/mysqld.sock)/app", "u:p@cloudsql-mysql(project:region:db)/app",
		"u:p@/app?sql_mode=@@global.sql_mode",
	} {
		_, _, err := parseDSN(dsn)
		assert.NoError(t, err, dsn)
	}
}

func TestDSN_OverriddenSettingIsReported(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	h := newTestDB(t, services.MariaDB)
	table := newQueue(t, h.open(t, Options{}), sqlq.Standard("jobs", "main")).Table()
	for name, off := range map[string]string{"clientFoundRows": "false", "autocommit": "0"} {
		sqltest.CheckOpen(t, openDSN(t, with(h.dsn, name, off), Options{}).Queue(table), "", "turns "+name+" off", "")
	}
	sqltest.CheckOpen(t, openDSN(t, h.dsn+"?parseTime", Options{}).Queue(table), "", `"parseTime" has no value`, "")
}

// Driver settings that change how results are returned must not change how a queue works.
func TestDSN_ResultSettingsAreHarmless(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		dsn := newTestDB(t, s).dsn + "?columnsWithAlias=true&parseTime=true&loc=Asia%2FTokyo&tinyInt1IsBool=true&rejectReadOnly=true"
		for _, db := range []*DB{openDSN(t, dsn, Options{}), wrapDSN(t, dsn)} {
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			sqltest.CheckOpen(t, q, "", "", "")
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("a"), Unique: settle.Unique{Key: "k"}}))
			c := sqltest.Open(t, q, settle.Registration{})
			assert.Equal(t, []string{"a"}, sqltest.Drain(t, c, 1))
			require.NoError(t, c.Close(t.Context()))
		}
	})
}

func wrapDSN(t *testing.T, dsn string) *DB {
	t.Helper()
	pool, err := sql.Open("mysql", dsn)
	require.NoError(t, err)
	t.Cleanup(func() { _ = pool.Close() })
	db, err := Wrap(pool, Options{})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func TestWrap_WarnsAboutAPoolThatPreventsRecovery(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	eachServer(t, func(t *testing.T, s services.Service) {
		h := newTestDB(t, s)
		sqltest.CheckOpen(t, newQueue(t, wrapDSN(t, h.dsn), sqlq.Standard("jobs", "main")), "", "rejectReadOnly=true", "")
		small := wrapDSN(t, with(h.dsn, "rejectReadOnly", "true"))
		small.SQL().SetMaxOpenConns(2)
		sqltest.CheckOpen(t, small.Queue(sqlq.Standard("jobs", "main")), "", "2 connections", "")
	})
}

func TestServer_IsTheFirstHostOfTheDSN(t *testing.T) {
	services.Extended(t)
	for dsn, want := range map[string]settle.Server{
		"u@tcp(a.test)/app":            {Address: "a.test", Port: 3306},
		"u@unix(/run/mysqld.sock)/app": {Address: "/run/mysqld.sock"},
	} {
		sqltest.CheckServerAddress(t, want, func(m settle.PublishMiddleware) *engine.Queue {
			db := openDSN(t, dsn, Options{Middleware: []settle.PublishMiddleware{m}})
			return db.Queue(sqlq.Standard("jobs", "main")).Queue
		})
	}
}
