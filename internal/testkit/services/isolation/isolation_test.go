package isolation

import (
	"context"
	"crypto/rand"
	"database/sql"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	_ "github.com/jackc/pgx/v5/stdlib"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// create isolates one server, and returns the value of the new variable.
func create(t *testing.T, s services.Service) (value string, remove func()) {
	t.Helper()
	services.URL(t, s)
	env, remove := Create([]services.Service{s}, func(_ services.Service, err error) { t.Error(err) })
	require.Len(t, env, 1)
	_, value, _ = strings.Cut(env[0], "=")
	assert.Contains(t, value, "/"+prefix)
	return value, remove
}

func TestCreate_RemovesADatabaseThatIsInUse(t *testing.T) {
	for s, driver := range map[services.Service]string{
		services.Postgres: "pgx", services.PgBouncer: "pgx", services.MySQL: "mysql", services.MariaDB: "mysql",
	} {
		t.Run(string(s), func(t *testing.T) {
			for range 2 {
				address, remove := create(t, s)
				db, err := sql.Open(driver, address)
				require.NoError(t, err)
				defer db.Close()
				_, err = db.ExecContext(t.Context(), "CREATE TABLE jobs (id integer)")
				assert.NoError(t, err, "each call has its own database")
				defer assertNoDatabase(t, s, driver, address)
				defer remove()
			}
		})
	}
}

func assertNoDatabase(t *testing.T, s services.Service, driver, address string) {
	name, _, _ := strings.Cut(address[strings.Index(address, prefix):], "?")
	query := map[string]string{
		"pgx":   "SELECT count(*) FROM pg_database WHERE datname = $1",
		"mysql": "SELECT count(*) FROM information_schema.schemata WHERE schema_name = ?",
	}[driver]
	db, err := sql.Open(driver, services.URL(t, s))
	require.NoError(t, err)
	defer db.Close()
	var n int
	require.NoError(t, db.QueryRowContext(t.Context(), query, name).Scan(&n))
	assert.Zero(t, n, "%s remains", name)
}

func TestCreate_RemovesAVhost(t *testing.T) {
	services.RabbitManagementURL(t)
	address, remove := create(t, services.Rabbit)
	conn, err := amqp.Dial(address)
	if assert.NoError(t, err) {
		assert.NoError(t, conn.Close())
	}
	remove()
	_, err = amqp.Dial(address)
	assert.Regexp(t, "not found|no access to this vhost", err)
}

func TestCreate_RemovesANamespaceWithTopics(t *testing.T) {
	namespace, remove := create(t, services.Pulsar)
	_, err := services.CallPulsar(t, services.Pulsar, http.MethodPut, "persistent/"+namespace+"/plain", nil)
	assert.NoError(t, err)
	_, err = services.CallPulsar(t, services.Pulsar, http.MethodPut, "persistent/"+namespace+"/divided/partitions", 2)
	assert.NoError(t, err)
	remove()
	namespaces, err := services.CallPulsar(t, services.Pulsar, http.MethodGet, "namespaces/public", nil)
	require.NoError(t, err)
	assert.NotContains(t, string(namespaces), namespace)
}

// assertFallsBack checks that Create keeps the server's address and gives one warning.
func assertFallsBack(t *testing.T, s services.Service, warning string) {
	t.Helper()
	var warnings []error
	env, remove := Create([]services.Service{s}, func(_ services.Service, err error) { warnings = append(warnings, err) })
	remove()
	assert.Empty(t, env)
	require.Len(t, warnings, 1)
	assert.ErrorContains(t, warnings[0], warning)
}

func TestCreate_FallsBackWithoutPrivileges(t *testing.T) {
	user := "poor_" + strings.ToLower(rand.Text()[:10])
	t.Run("postgres", func(t *testing.T) {
		admin := services.URL(t, services.Postgres)
		require.NoError(t, execPostgres(t.Context(), admin, "CREATE ROLE "+user+" LOGIN PASSWORD 'secret'"))
		defer func() { assert.NoError(t, execPostgres(context.Background(), admin, "DROP ROLE "+user)) }()
		u, err := url.Parse(admin)
		require.NoError(t, err)
		u.User = url.UserPassword(user, "secret")
		t.Setenv(services.Variable(services.Postgres), u.String())
		assertFallsBack(t, services.Postgres, "the account needs CREATEDB: ERROR: permission denied")
	})
	t.Run("mysql", func(t *testing.T) {
		admin := services.URL(t, services.MySQL)
		require.NoError(t, execMySQL(t.Context(), admin, "CREATE USER "+user+" IDENTIFIED BY 'secret'"))
		defer func() { assert.NoError(t, execMySQL(context.Background(), admin, "DROP USER "+user)) }()
		config, err := mysql.ParseDSN(admin)
		require.NoError(t, err)
		config.User = user
		config.Passwd = "secret"
		config.DBName = ""
		t.Setenv(services.Variable(services.MySQL), config.FormatDSN())
		assertFallsBack(t, services.MySQL, "the account needs the CREATE privilege: Error 1044")
	})
	t.Run("rabbit", func(t *testing.T) {
		services.URL(t, services.Rabbit)
		t.Setenv("SETTLE_RABBIT_API_URL", "")
		assertFallsBack(t, services.Rabbit, "set SETTLE_RABBIT_API_URL")
	})
	t.Run("pulsar", func(t *testing.T) {
		t.Setenv("SETTLE_PULSAR_TOKEN", services.PulsarGuestToken(t))
		assertFallsBack(t, services.Pulsar, "cannot create a namespace")
	})
}
