// Package services gives tests the addresses of real servers. Each address comes from an
// environment variable that scripts/services.sh sets (make test, make services). If a server is
// missing, the test is skipped, or fails if SETTLE_REQUIRE_SERVICES names the server.
package services

import (
	"os"
	"slices"
	"strings"
	"testing"
)

// Service names a server as scripts/services.sh does.
type Service string

// The servers. A bare name is the version that most tests use; a number names another supported
// version. A test that depends on the version reads it from the server.
const (
	Rabbit    Service = "rabbit"
	Rabbit310 Service = "rabbit-310"
	Rabbit313 Service = "rabbit-313"
	Rabbit40  Service = "rabbit-40"
	Rabbit42  Service = "rabbit-42"

	// RabbitFault is a second server of the newest version, for tests that stop, kill or block it.
	// Such tests do not run in parallel with others that use it.
	RabbitFault Service = "rabbit-fault"

	// RabbitCluster has three nodes: RabbitA, RabbitB and RabbitC. URLs returns their addresses in
	// that order. Kill, Start and Restart accept one node or the whole cluster.
	RabbitCluster Service = "rabbit-cluster"
	RabbitA       Service = "rabbit-a"
	RabbitB       Service = "rabbit-b"
	RabbitC       Service = "rabbit-c"

	Postgres   Service = "postgres"
	Postgres15 Service = "postgres-15"
	MySQL      Service = "mysql"
	MySQL84    Service = "mysql-84"
	MariaDB    Service = "mariadb"
	MariaDB118 Service = "mariadb-118"

	// Like RabbitFault, these servers are for tests that stop or kill them.
	PostgresFault Service = "postgres-fault"
	MySQLFault    Service = "mysql-fault"
	MariaDBFault  Service = "mariadb-fault"

	// PostgresCluster is the primary PostgresA and its streaming standby PostgresB. URLs returns their
	// addresses in that order. Stopping and starting the cluster restores these roles.
	PostgresCluster Service = "postgres-cluster"
	PostgresA       Service = "postgres-a"
	PostgresB       Service = "postgres-b"

	// These servers are for the soak test, which injects faults while other tests run. Another test
	// must call faults.Exclusive, and may use only those that the soak test locks.
	RabbitSoak   Service = "rabbit-soak"
	PostgresSoak Service = "postgres-soak"
	MySQLSoak    Service = "mysql-soak"
	MariaDBSoak  Service = "mariadb-soak"
	PulsarSoak   Service = "pulsar-soak"

	// PgBouncer runs in front of its own PostgreSQL server. It pools transactions, except in the
	// database "sessions", where it pools sessions.
	PgBouncer Service = "pgbouncer"

	// Pgpool is Pgpool-II. It sends every read that it can to a standby that lags by 2 s.
	Pgpool Service = "pgpool"

	Pulsar   Service = "pulsar" // requires a token: see PulsarToken
	Pulsar30 Service = "pulsar-30"

	// Kafka has further listeners: see KafkaAddr. KafkaCluster is three nodes, as RabbitCluster is.
	Kafka        Service = "kafka"
	Kafka39      Service = "kafka-39"
	KafkaCluster Service = "kafka-cluster"
	KafkaA       Service = "kafka-a"
	KafkaB       Service = "kafka-b"
	KafkaC       Service = "kafka-c"

	// Chromium is a headless browser. Its address is that of its debugging port.
	Chromium Service = "chromium"

	// Redis serves only the benchmark of asynq.
	Redis Service = "redis"

	// Prometheus scrapes metrics and evaluates alert rules: see PrometheusFiles.
	Prometheus Service = "prometheus"

	// PulsarFault is a Pulsar server for tests that stop or kill it. It requires no token.
	PulsarFault Service = "pulsar-fault"
)

// variables names the environment variable with each server's address. A test checks it against the
// files in scripts/services.
var variables = map[Service]string{
	Rabbit:        "SETTLE_RABBIT_URL",
	Rabbit310:     "SETTLE_RABBIT_310_URL",
	Rabbit313:     "SETTLE_RABBIT_313_URL",
	Rabbit40:      "SETTLE_RABBIT_40_URL",
	Rabbit42:      "SETTLE_RABBIT_42_URL",
	RabbitFault:   "SETTLE_RABBIT_FAULT_URL",
	RabbitCluster: "SETTLE_RABBIT_CLUSTER",
	RabbitA:       "SETTLE_RABBIT_A_URL",
	RabbitB:       "SETTLE_RABBIT_B_URL",
	RabbitC:       "SETTLE_RABBIT_C_URL",
	Postgres:      "SETTLE_POSTGRES_DSN",
	Postgres15:    "SETTLE_POSTGRES15_DSN",
	MySQL:         "SETTLE_MYSQL_DSN",
	MySQL84:       "SETTLE_MYSQL_84_DSN",
	MariaDB:       "SETTLE_MARIADB_DSN",
	MariaDB118:    "SETTLE_MARIADB_118_DSN",
	PostgresFault: "SETTLE_POSTGRES_FAULT_DSN",
	MySQLFault:    "SETTLE_MYSQL_FAULT_DSN",
	MariaDBFault:  "SETTLE_MARIADB_FAULT_DSN",
	RabbitSoak:    "SETTLE_RABBIT_SOAK_URL",
	PostgresSoak:  "SETTLE_POSTGRES_SOAK_DSN",
	MySQLSoak:     "SETTLE_MYSQL_SOAK_DSN",
	MariaDBSoak:   "SETTLE_MARIADB_SOAK_DSN",
	PulsarSoak:    "SETTLE_PULSAR_SOAK_URL",
	PgBouncer:     "SETTLE_PGBOUNCER_DSN",
	Pgpool:        "SETTLE_PGPOOL_DSN",
	Pulsar:        "SETTLE_PULSAR_URL",
	Pulsar30:      "SETTLE_PULSAR_30_URL",
	PulsarFault:   "SETTLE_PULSAR_FAULT_URL",
	Kafka:         "SETTLE_KAFKA_ADDR",
	Kafka39:       "SETTLE_KAFKA_39_ADDR",
	KafkaCluster:  "SETTLE_KAFKA_CLUSTER",
	KafkaA:        "SETTLE_KAFKA_A_ADDR",
	KafkaB:        "SETTLE_KAFKA_B_ADDR",
	KafkaC:        "SETTLE_KAFKA_C_ADDR",
	Chromium:      "SETTLE_CHROMIUM_URL",
	Redis:         "SETTLE_REDIS_URL",
	Prometheus:    "SETTLE_PROMETHEUS_URL",

	PostgresCluster: "SETTLE_POSTGRES_CLUSTER",
	PostgresA:       "SETTLE_POSTGRES_A_DSN",
	PostgresB:       "SETTLE_POSTGRES_B_DSN",
}

// Variable returns the name of the environment variable with the server's address.
func Variable(s Service) string { return variables[s] }

// missing is the prefix of the skip message for a missing server. The service's name and a colon
// follow it.
const missing = "no service "

// required is the variable that lists the mandatory services: 1 for all, or names separated by
// spaces.
const required = "SETTLE_REQUIRE_SERVICES"

// Required reports whether SETTLE_REQUIRE_SERVICES names the service. If it is missing, a test must
// then fail instead of being skipped.
func Required(s Service) bool {
	asked := os.Getenv(required)
	return unavailable(s) == "" && (asked == "1" || slices.Contains(strings.Fields(asked), string(s)))
}

// unavailable returns the reason why scripts/services.sh cannot install an optional service on
// this machine, or "" if it can.
func unavailable(s Service) string { return os.Getenv(variables[s] + "_UNAVAILABLE") }

// Wanted extracts the missing service from the message of a skipped test.
func Wanted(reason string) (Service, bool) {
	_, after, found := strings.Cut(reason, missing)
	name, _, colon := strings.Cut(after, ":")
	return Service(name), found && colon
}

// URL returns the address of a server, in the form that its Go driver takes. If the server is
// missing, URL skips the test, or fails it if the service is Required.
//
// Under make, the database or virtual host in the address belongs to the test's package, so a test
// must not assume its name.
func URL(t testing.TB, s Service) string {
	t.Helper()
	variable, known := variables[s]
	if !known {
		t.Fatalf("services: %q is not a service", s)
	}
	return lookup(t, s, variable)
}

// URLs returns the addresses of a cluster's nodes.
func URLs(t testing.TB, s Service) []string {
	t.Helper()
	return strings.Split(URL(t, s), ",")
}

// PulsarToken returns the token of a role with all permissions on the Pulsar service.
func PulsarToken(t testing.TB) string {
	t.Helper()
	return lookup(t, Pulsar, "SETTLE_PULSAR_TOKEN")
}

// PulsarGuestToken returns a valid token of a role with no permissions on the Pulsar service.
func PulsarGuestToken(t testing.TB) string {
	t.Helper()
	return lookup(t, Pulsar, "SETTLE_PULSAR_GUEST_TOKEN")
}

// PulsarAdmin returns the address of a Pulsar server's HTTP API.
func PulsarAdmin(t testing.TB, s Service) string {
	t.Helper()
	return lookup(t, s, strings.Replace(variables[s], "_URL", "_ADMIN_URL", 1))
}

// PulsarProxy returns the host:port that a Pulsar server advertises for its listener "proxied".
// Nothing listens there until a test starts a proxy with faults.ProxyAt.
func PulsarProxy(t testing.TB, s Service) string {
	t.Helper()
	return lookup(t, s, strings.Replace(variables[s], "_URL", "_PROXY_ADDR", 1))
}

// Axe returns the path of the axe-core script, which checks the accessibility of a page.
func Axe(t testing.TB) string {
	t.Helper()
	return lookup(t, Chromium, "SETTLE_CHROMIUM_AXE")
}

// PrometheusFiles returns the directory that the Prometheus service reads. It takes scrape targets
// from NAME.json, and rules from NAME.yaml after a POST to /-/reload.
func PrometheusFiles(t testing.TB) string {
	t.Helper()
	return lookup(t, Prometheus, "SETTLE_PROMETHEUS_FILES")
}

// inCI reports whether a test must fail if its server lacks something.
func inCI() bool { return os.Getenv("CI") == "true" }

func lookup(t testing.TB, s Service, variable string) string {
	t.Helper()
	if value := os.Getenv(variable); value != "" {
		return value
	}
	switch {
	case os.Getenv(variables[s]) != "" && !inCI():
		t.Skipf("services: %s is an external server (%s is set), but %s is not set", s, variables[s], variable)
	case Required(s):
		t.Fatalf("%s%s: %s is not set, but SETTLE_REQUIRE_SERVICES requires it", missing, s, variable)
	case unavailable(s) != "":
		t.Skipf("%s%s: %s", missing, s, unavailable(s))
	case os.Getenv(required) != "":
		t.Skipf("%s%s: not started for this run", missing, s)
	default:
		t.Skipf("%s%s: %s is not set; run `make test`, or start the servers with `make services`", missing, s, variable)
	}
	return ""
}
