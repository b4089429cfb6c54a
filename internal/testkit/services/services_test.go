package services

import (
	"fmt"
	"os/exec"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// spy is a testing.TB that records a failure or a skip.
type spy struct {
	testing.TB
	message string
}

func (s *spy) Helper() {}

func (s *spy) Fatalf(format string, args ...any) {
	s.message = "failed: " + fmt.Sprintf(format, args...)
	runtime.Goexit()
}

func (s *spy) Skip(args ...any) { s.Skipf("%s", fmt.Sprint(args...)) }

func (s *spy) Skipf(format string, args ...any) {
	s.message = "skipped: " + fmt.Sprintf(format, args...)
	runtime.Goexit()
}

// failureOrSkip runs test with a spy and returns its failure or skip message, or "" if there is none.
func failureOrSkip(t *testing.T, test func(testing.TB)) string {
	s := &spy{TB: t}
	done := make(chan struct{})
	go func() {
		defer close(done)
		test(s)
	}()
	<-done
	return s.message
}

func TestURL_SkipsOrFailsWithoutTheService(t *testing.T) {
	t.Setenv("SETTLE_MYSQL_DSN", "")
	t.Setenv("SETTLE_MYSQL_DSN_UNAVAILABLE", "")
	for asked, want := range map[string]string{
		"":               "skipped: ",
		"rabbit mariadb": "skipped: ",
		"rabbit mysql":   "failed: ",
		"1":              "failed: ",
	} {
		t.Setenv("SETTLE_REQUIRE_SERVICES", asked)
		got := failureOrSkip(t, func(t testing.TB) { URL(t, MySQL) })
		require.True(t, strings.HasPrefix(got, want), "SETTLE_REQUIRE_SERVICES=%q: %q", asked, got)
		wanted, ok := Wanted(got)
		assert.True(t, ok && wanted == MySQL, "the message does not name the missing service: %q", got)
	}
}

func TestURL_SkipsAServiceThatCannotBeInstalled(t *testing.T) {
	t.Setenv("SETTLE_REQUIRE_SERVICES", "mysql-84")
	t.Setenv("SETTLE_MYSQL_84_DSN", "")
	t.Setenv("SETTLE_MYSQL_84_DSN_UNAVAILABLE", "micromamba is not installed")
	assert.Equal(t, "skipped: no service mysql-84: micromamba is not installed", failureOrSkip(t, func(t testing.TB) { URL(t, MySQL84) }))
	assert.False(t, Required(MySQL84))
}

func TestAddresses_ComeFromTheEnvironment(t *testing.T) {
	t.Setenv("SETTLE_RABBIT_CLUSTER", "amqp://a,amqp://b,amqp://c")
	t.Setenv("SETTLE_PULSAR_30_ADMIN_URL", "http://admin")
	assert.Equal(t, []string{"amqp://a", "amqp://b", "amqp://c"}, URLs(t, RabbitCluster))
	assert.Equal(t, "http://admin", PulsarAdmin(t, Pulsar30))
}

func TestAddresses_MayBeIncompleteOutsideCI(t *testing.T) {
	t.Setenv("SETTLE_REQUIRE_SERVICES", "kafka-39")
	t.Setenv("SETTLE_KAFKA_39_ADDR", "127.0.0.1:1")
	t.Setenv("SETTLE_KAFKA_39_TLS_ADDR", "")
	for ci, want := range map[string]string{"": "^skipped: ", "true": "^failed: "} {
		t.Setenv("CI", ci)
		got := failureOrSkip(t, func(t testing.TB) { KafkaAddr(t, Kafka39, KafkaTLS) })
		assert.Regexp(t, want+".*SETTLE_KAFKA_39_TLS_ADDR is not set", got)
	}
}

func TestURL_FailsForAnUnknownService(t *testing.T) {
	assert.Equal(t, `failed: services: "nats" is not a service`, failureOrSkip(t, func(t testing.TB) { URL(t, "nats") }))
}

func TestVariables_MatchTheScript(t *testing.T) {
	listed, err := exec.CommandContext(t.Context(), "bash", script(t), "list").Output()
	require.NoError(t, err)
	got := map[Service]string{}
	for line := range strings.Lines(string(listed)) {
		name, variable, _ := strings.Cut(strings.TrimSpace(line), " ")
		got[Service(name)] = variable
	}
	assert.Equal(t, variables, got)
}

// When an environment variable points to an external server, Kill, Restart and Start must skip the
// test, and fail it in CI.
func TestControl_RejectsAnExternalServer(t *testing.T) {
	t.Setenv("SETTLE_RABBIT_URL", "amqp://elsewhere.example/")
	for _, verb := range []func(testing.TB, Service){Kill, Restart, Start} {
		for ci, want := range map[string]string{"": "^skipped: ", "true": "^failed: "} {
			t.Setenv("CI", ci)
			got := failureOrSkip(t, func(t testing.TB) { verb(t, Rabbit) })
			assert.Contains(t, got, "rabbit is an external server (SETTLE_RABBIT_URL is set)")
			assert.Regexp(t, want, got)
		}
	}
}
