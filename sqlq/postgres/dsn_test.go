package postgres

import (
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func quoteValue(s string) string {
	return "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(s) + "'"
}

func TestDSN_NeverLeaksThePassword(t *testing.T) {
	t.Parallel()
	// Unescaped, such a password is a shorter password followed by a valid setting.
	isTwoSettings := regexp.MustCompile(`(?s)[ &'].*=`)
	sqltest.Passwords(t, func(t *rapid.T, password string) {
		for _, dsn := range []string{
			"postgres://" + url.UserPassword("app", password).String() + "@db.test/app",
			"host=db.test user=app password=" + quoteValue(password),
		} {
			config, err := parseDSN(dsn)
			require.NoError(t, err, dsn)
			require.Equal(t, password, config.ConnConfig.Password)
		}
		forms := []string{
			"postgres://app:PW@db.test:5432/app?sslmode=disable", "postgresql://app:PW@db.test", "postgres://app:PW@db.test:nope/app",
			"postgres://app:PW@db.test/app?sslmode=nope", "postgres://app:PW@db.test/a,postgres://app:PW@db2.test/a",
			" postgres://app:PW@db.test/app?sslmode=disable", "jdbc:postgresql://db.test/app?user=app&password=PW",
			"app:PW@tcp(db.test)/app?parseTime=true",
		}
		if !isTwoSettings.MatchString(password) {
			forms = append(forms, "postgres://db.test/app?user=app&password=PW", "postgres://db.test:5432?password=PW",
				"host=db.test user=app password=PW", "host=db.test password = PW port=nope", "host=db.test user= password=PW",
				"target_session_attrs= password=PW", "Host=db.test;Username=app;Password=PW", "host=db.test password='PW")
		}
		for _, form := range forms {
			dsn := strings.ReplaceAll(form, "PW", password)
			config, err := parseDSN(dsn)
			if err != nil {
				sqltest.NoSecret(t, dsn, err)
				continue
			}
			// Connection errors print these settings.
			c := config.ConnConfig
			sqltest.NoSecret(t, dsn, c.Host, c.User, c.Database, c.RuntimeParams)
			for _, other := range c.Fallbacks {
				sqltest.NoSecret(t, dsn, other.Host)
			}
		}
	})
}

func TestDSN_RejectedWithItsCause(t *testing.T) {
	t.Parallel()
	for dsn, cause := range map[string]string{
		"postgres://app:a@b@db.test/app":             "%40",
		"postgres://app:a/b@db.test/app":             "%2F",
		"postgres://app:100%@db.test/app":            "invalid percent escape",
		"postgres://db.test/app?sslmode":             `has no "="`,
		"postgres://db.test/app?sslmode=on":          "sslmode is invalid",
		"postgres://db.test:nope/app":                "invalid port",
		"postgres://db.test/app?pool_max_conns=many": "pool_max_conns",
		"postgresql+psycopg://db.test/app":           "must start with postgres://",
		"host=db.test password='open":                "not terminated",
		"host=db.test user= password=x":              "part of another setting",
	} {
		_, err := Open(dsn, Options{})
		var config *settle.ConfigError
		require.ErrorAs(t, err, &config, dsn)
		assert.ErrorContains(t, err, cause, dsn)
	}
	for _, dsn := range []string{"", "postgres://db.test/app?user=me@corp", "postgres://me%40corp@db.test/app?app.owner=me@corp"} {
		_, err := parseDSN(dsn)
		assert.NoError(t, err, dsn)
	}
}

func TestDSN_KeywordFormConnects(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	u, err := url.Parse(h.url)
	require.NoError(t, err)
	password, _ := u.User.Password()
	db := openURL(t, "host="+u.Hostname()+" port="+u.Port()+" user="+u.User.Username()+" password="+quoteValue(password)+
		" dbname="+u.Path[1:]+" search_path="+h.schema+" pool_max_conns=3", Options{})
	sqltest.Publish(t, newQueue(t, db, sqlq.Standard("jobs", "main")), "a")
	assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM "+h.schema+".jobs"))
	assert.EqualValues(t, 3, db.Pool().Config().MaxConns)
}

func TestServer_IsTheFirstHostOfTheDSN(t *testing.T) {
	t.Parallel()
	for dsn, want := range map[string]settle.Server{
		"postgres://a.test:6432,b.test/app": {Address: "a.test", Port: 6432},
		"host=/run/postgresql port=5432":    {Address: "/run/postgresql/.s.PGSQL.5432"},
	} {
		sqltest.CheckServerAddress(t, want, func(m settle.PublishMiddleware) *engine.Queue {
			db := openURL(t, dsn, Options{Middleware: []settle.PublishMiddleware{m}})
			return db.Queue(sqlq.Standard("jobs", "main")).Queue
		})
	}
}

func TestOpen_KeepsTheIdleSettingsOfTheDSN(t *testing.T) {
	for dsn, want := range map[string][2]time.Duration{
		"host=127.0.0.1": {defaultIdleTime, idleCheckPeriod},
		"host=127.0.0.1 pool_max_conn_idle_time=30m":           {30 * time.Minute, time.Minute},
		"postgres://127.0.0.1/app?pool_health_check_period=1h": {defaultIdleTime, time.Hour},
	} {
		db, err := Open(dsn, Options{})
		require.NoError(t, err)
		for _, config := range []*pgxpool.Config{db.pool.Config(), db.appPool.Config()} {
			assert.Equal(t, want, [2]time.Duration{config.MaxConnIdleTime, config.HealthCheckPeriod}, dsn)
		}
		require.NoError(t, db.Close())
	}
}
