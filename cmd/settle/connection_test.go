package main

import (
	"flag"
	"fmt"
	"net"
	"net/url"
	"strings"
	"testing"

	mysqldriver "github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestParseURL_UnderstandsCommonForms(t *testing.T) {
	t.Parallel()
	for text, want := range map[string][2]string{
		" AMQP://u:p@h/\r\n":                    {kindRabbit, "amqp://u:p@h/"},
		"pulsar+ssl://a:6651,b:6651":            {kindPulsar, "pulsar+ssl://a:6651,b:6651"},
		"postgresql://h/db":                     {kindPostgres, "postgresql://h/db"},
		"host=h user=u password='a:b://c'":      {kindPostgres, "host=h user=u password='a:b://c'"},
		"dbname = shop":                         {kindPostgres, "dbname = shop"},
		"mysql://u:p@tcp(h)/db":                 {kindMySQL, "u:p@tcp(h)/db"},
		"u:p@tcp(h:3306)/db?tls=true":           {kindMySQL, "u:p@tcp(h:3306)/db?tls=true"},
		"mariadb://u:a%3Fb@h/db?loc=Asia/Tokyo": {kindMySQL, "u:a?b@tcp(h:3306)/db?loc=Asia%2FTokyo"},
		"sqlite:app.db":                         {kindSQLite, "app.db"},
		"sqlite://app.db":                       {kindSQLite, "app.db"},
		"sqlite3:///var/app.db":                 {kindSQLite, "/var/app.db"},
	} {
		kind, address, err := parseURL(text)
		require.NoError(t, err, text)
		assert.Equal(t, want, [2]string{kind, address}, text)
	}
}

func TestURL_IsRejectedWithItsCause(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]string{
		"":                                       "no server given",
		"s3cret":                                 "no scheme",
		"s3cret:x@localhost:5672":                "no scheme",
		`"postgres://u:s3cret@h/db"`:             "quotation mark",
		"jdbc:postgresql://h/db?password=s3cret": "JDBC",
		"postgresql+asyncpg://u:s3cret@h/db":     `unsupported scheme "postgresql+asyncpg"`,
		"Host=h;Username=u;Password=s3cret":      ".NET",
		"postgres:u:s3cret@h/db":                 "must start with postgres://",
		"mysql://u:1/s3cret@h/db":                "percent-encode",
		"mysql://u:1#s3cret@h/db":                "percent-encode",
		"mysql://h/db?password=s3cret":           `"password" parameter`,
		"file:app.db":                            "sqlite:PATH",
		"sqlite:app.db?_auth_pass=s3cret":        "no parameters",
		"sqlite:absent.db":                       "no such file",
	} {
		a := call(t, "", "-url", text, "depth", "orders")
		assert.Equal(t, exitUsage, a.code, text)
		assert.Contains(t, a.errs, want, text)
		assert.NotContains(t, a.errs, "s3cret", text)
	}
}

func TestRabbit_IneffectiveSettingIsRejected(t *testing.T) {
	t.Parallel()
	address := services.URL(t, services.Rabbit)
	for want, flags := range map[string][]string{
		"hartbeat": {"-url", address + "?hartbeat=5"},
		"amqps://": {"-url", address + "?cacertfile=ca.pem"},
		"https://": {"-url", "amqps://u:s3cret@127.0.0.1:1/?cacertfile=ca.pem", "-management-url", "http://u:s3cret@127.0.0.1:1"},
		"-token":   {"-url", address, "-token", "s3cret"},
	} {
		a := call(t, "", append(flags, "dead", "list", "orders.dead")...)
		assert.NotZero(t, a.code, want)
		assert.Contains(t, a.errs, want)
		assert.NotContains(t, a.errs, "orders.dead", "the command does not connect")
		assert.NotContains(t, a.errs, "s3cret", want)
	}
}

func TestURL_PostgresKeywordFormWorks(t *testing.T) {
	t.Parallel()
	address := services.URL(t, services.Postgres)
	c, err := pgconn.ParseConfig(address)
	require.NoError(t, err)
	onTable(t, fmt.Sprintf("host=%s port=%d user=%s password='%s' dbname=%s", c.Host, c.Port, c.User, c.Password, c.Database),
		func(t *testing.T, flags []string, queue string, _ source) {
			assert.Equal(t, "1 message published\n", call(t, "x", append(flags, "publish", queue)...).out)
		})
}

// secretPart occurs in every generated password, so that searching for it also finds partial leaks.
const secretPart = "Zq9"

// passwords generates passwords that mix secretPart with characters that are special in URLs or DSNs.
func passwords(t *testing.T) *rapid.Generator[string] {
	if seed := flag.Lookup("rapid.seed"); seed.Value.String() == "0" {
		require.NoError(t, seed.Value.Set("1"))
	}
	pieces := rapid.SampledFrom([]string{secretPart, "1", "@", ":", "/", "?", "#", "%", "%4", "&", "=", " ", "'", `"`, `\`, ",", ";", "(", ")", "[", "]", "+", "é", "://", "\t"})
	return rapid.Custom(func(t *rapid.T) string {
		return strings.Join(rapid.SliceOfN(pieces, 0, 4).Draw(t, "before"), "") + secretPart + strings.Join(rapid.SliceOfN(pieces, 0, 4).Draw(t, "after"), "")
	})
}

// Part of an unescaped password may be parsed as a host name, so this test creates the clients but
// never dials.
func TestURL_UnescapedPasswordNeverReachesAnError(t *testing.T) {
	generator := passwords(t)
	rapid.Check(t, func(t *rapid.T) {
		password := generator.Draw(t, "password")
		for _, form := range []string{
			"amqp://u:%s@h/", "pulsar://u:%s@h", "kafka://u:%s@h:1", "kafka+ssl://u:%s@h:1?sasl=PLAIN", "postgres://u:%s@h/db", "postgres://h/db?password=%s", "host=h password=%s", "mysql://u:%s@h/db",
			"mysql://u:%s@tcp(h)/db", "mysql:u:%s@tcp(h)/db", "u:%s@tcp(h)/db", "u:%s@h/db", "sqlite://u:%s@h/db", "redis://:%s@h", "Server=h;Pwd=%s",
		} {
			kind, address, err := parseURL(fmt.Sprintf(form, password))
			if err == nil {
				var at server
				var logs strings.Builder
				if at, err = (target{url: fmt.Sprintf(form, password), table: defaultTable}).connect(&logs); err == nil {
					at.close()
				}
				require.NotContains(t, logs.String(), secretPart, form)
			}
			if err != nil {
				require.NotContains(t, strings.ToLower(err.Error()), strings.ToLower(secretPart), form)
			} else if kind == kindMySQL {
				c, err := mysqldriver.ParseDSN(address)
				require.NoError(t, err, form)
				require.Equal(t, []string{"h:3306", "db"}, []string{c.Addr, c.DBName}, form)
			}
		}
	})
}

func TestURL_PasswordNeverReachesTheOutput(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	go func() { // a server that hangs up
		for c, err := listener.Accept(); err == nil; c, err = listener.Accept() {
			c.Close()
		}
	}()
	address := listener.Addr().(*net.TCPAddr)
	generator := passwords(t)
	seeds := 3
	if services.All() {
		seeds = 50
	}
	for seed := range seeds {
		password := generator.Example(seed)
		user := url.UserPassword("u", password).String()
		for _, text := range []string{
			fmt.Sprintf("amqp://%s@%s/", user, address),
			fmt.Sprintf("postgres://%s@%s/db", user, address),
			fmt.Sprintf("mysql://%s@%s/db", user, address),
			fmt.Sprintf("u:%s@tcp(%s)/db", password, address),
			fmt.Sprintf("host=%s port=%d user=u password='%s'", address.IP, address.Port, strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(password)),
		} {
			for _, args := range [][]string{
				{"-url", text, "depth", "orders"},
				{"-url", text, "-help"},
				{text, "depth", "orders"},
				{"-uri=" + text, "depth", "orders"},
				{"-url", text, "depth", text},
				{"-url", text, "-table", text, "depth", "orders"},
				{"tail", "-n", text, "orders"},
				{"-help", text},
			} {
				a := call(t, "", args...)
				require.NotContains(t, a.out+a.errs, secretPart, args)
			}
		}
	}
	unquoted := call(t, "", "-url", "host=127.0.0.1", "password="+secretPart, "depth", "orders")
	assert.Contains(t, unquoted.errs, "one quoted value")
	assert.NotContains(t, unquoted.errs, secretPart)
}
