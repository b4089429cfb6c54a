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

	// RabbitFault is a second server of the newest version: for tests that stop, kill or block it. Such tests do not run
	// in parallel with others that use it.
	RabbitFault Service = "rabbit-fault"

	// RabbitCluster is three nodes, RabbitA, RabbitB and RabbitC: URLs gives their addresses in that order; the verbs
	// work on one node or on all.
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

	// These are to the others what RabbitFault is to Rabbit.
	PostgresFault Service = "postgres-fault"
	MySQLFault    Service = "mysql-fault"
	MariaDBFault  Service = "mariadb-fault"

	// These are the soak's own, whose faults last for as long as other tests run.
	RabbitSoak   Service = "rabbit-soak"
	PostgresSoak Service = "postgres-soak"
	MySQLSoak    Service = "mysql-soak"
	MariaDBSoak  Service = "mariadb-soak"
	PulsarSoak   Service = "pulsar-soak"

	// PgBouncer pools transactions before a PostgreSQL server of its own, and sessions in its database "sessions".
	PgBouncer Service = "pgbouncer"

	Pulsar   Service = "pulsar" // asks for a token: see PulsarToken
	Pulsar30 Service = "pulsar-30"

	// Kafka has further listeners: see KafkaAddr. KafkaCluster is three nodes, as RabbitCluster is.
	Kafka        Service = "kafka"
	Kafka39      Service = "kafka-39"
	KafkaCluster Service = "kafka-cluster"
	KafkaA       Service = "kafka-a"
	KafkaB       Service = "kafka-b"
	KafkaC       Service = "kafka-c"

	// Chromium is a browser without a window: the address is that of its debugging port.
	Chromium Service = "chromium"

	// Prometheus collects metrics and watches alert rules: see PrometheusFiles.
	Prometheus Service = "prometheus"

	// PulsarFault is to Pulsar what RabbitFault is to Rabbit. It asks for no token.
	PulsarFault Service = "pulsar-fault"
)

// variables carry the addresses. The files in scripts/services name the same ones; a test holds them together.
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
	Prometheus:    "SETTLE_PROMETHEUS_URL",
}

// missing begins the reason of every test that is skipped because its server is not there; the service's name and a
// colon follow.
const missing = "no service "

// required is the variable that says which services must be there: 1 for all, or names divided by spaces.
const required = "SETTLE_REQUIRE_SERVICES"

// Required reports whether SETTLE_REQUIRE_SERVICES asks for the service: a test must then not be skipped for want of it.
func Required(s Service) bool {
	asked := os.Getenv(required)
	return unavailable(s) == "" && (asked == "1" || slices.Contains(strings.Fields(asked), string(s)))
}

// unavailable returns the reason why scripts/services.sh cannot install an optional service on
// this machine, or "" if it can.
func unavailable(s Service) string { return os.Getenv(variables[s] + "_UNAVAILABLE") }

// Wanted finds in the reason of a skipped test the service that was not there.
func Wanted(reason string) (Service, bool) {
	_, after, found := strings.Cut(reason, missing)
	name, _, colon := strings.Cut(after, ":")
	return Service(name), found && colon
}

// URL is the address of a server, in the form that its Go driver takes. If there is none it ends the test: skipped
// with the reason, or failed if the service is Required.
func URL(t testing.TB, s Service) string {
	t.Helper()
	variable, known := variables[s]
	if !known {
		t.Fatalf("services: %q is not a service", s)
	}
	return lookup(t, s, variable)
}

// URLs are the addresses of the nodes of a cluster.
func URLs(t testing.TB, s Service) []string {
	t.Helper()
	return strings.Split(URL(t, s), ",")
}

// PulsarToken is the token of the role that may do everything on the Pulsar service.
func PulsarToken(t testing.TB) string {
	t.Helper()
	return lookup(t, Pulsar, "SETTLE_PULSAR_TOKEN")
}

// PulsarGuestToken is a valid token of a role with no rights on the Pulsar service.
func PulsarGuestToken(t testing.TB) string {
	t.Helper()
	return lookup(t, Pulsar, "SETTLE_PULSAR_GUEST_TOKEN")
}

// PulsarAdmin is the address of a Pulsar server's HTTP interface.
func PulsarAdmin(t testing.TB, s Service) string {
	t.Helper()
	return lookup(t, s, strings.Replace(variables[s], "_URL", "_ADMIN_URL", 1))
}

// PulsarProxy is the host:port that a Pulsar server tells those clients to take that ask for its listener "proxied".
// Nothing listens there: a test puts a proxy in that place (faults.ProxyAt).
func PulsarProxy(t testing.TB, s Service) string {
	t.Helper()
	return lookup(t, s, strings.Replace(variables[s], "_URL", "_PROXY_ADDR", 1))
}

// Axe is the file of axe-core that a browser is given to look at a page.
func Axe(t testing.TB) string {
	t.Helper()
	return lookup(t, Chromium, "SETTLE_CHROMIUM_AXE")
}

// PrometheusFiles is the folder that the Prometheus service reads: what it scrapes from NAME.json, and rules from NAME.yaml after a POST to /-/reload.
func PrometheusFiles(t testing.TB) string {
	t.Helper()
	return lookup(t, Prometheus, "SETTLE_PROMETHEUS_FILES")
}

// All reports whether this is `make test-all`.
func All() bool { return os.Getenv("SETTLE_TEST_ALL") == "1" }

// TestAll skips a test that only `make test-all` runs: a long one, or one of a version or a pair that CI leaves out.
func TestAll(t testing.TB) {
	t.Helper()
	if !All() {
		t.Skip("runs in make test-all (SETTLE_TEST_ALL=1)")
	}
}

func lookup(t testing.TB, s Service, variable string) string {
	t.Helper()
	if value := os.Getenv(variable); value != "" {
		return value
	}
	switch {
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
