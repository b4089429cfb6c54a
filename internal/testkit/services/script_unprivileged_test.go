package services

import (
	"os/exec"
	"runtime"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestScript_IfPossibleRunsTheCommandAndNamesMissingServers(t *testing.T) {
	programs := map[string]string{"id": "echo 1000", "mvn": "", "openssl": "", "java": "echo openjdk 11.0.2"}
	output, err := runScript(t, t.TempDir(), programs, "--if-possible", "with", "mysql", "kafka", "--",
		"sh", "-c", `echo "skip reason: $SETTLE_MYSQL_DSN_UNAVAILABLE"; exit 3`)
	var exit *exec.ExitError
	require.ErrorAs(t, err, &exit)
	assert.Equal(t, 3, exit.ExitCode(), "the result is that of the command")
	assert.Regexp(t, `skip reason: it needs a Docker engine .*
services: NOT TESTED: mysql: it needs a Docker engine .* or root on Debian; or set SETTLE_MYSQL_DSN to a running server
services: NOT TESTED: kafka: it needs Java 17 or later, .*; or set SETTLE_KAFKA_ADDR to a running server
$`, output)
}

func TestScript_InstallsKafkaWithoutRoot(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("servers run without Docker only on Linux")
	}
	// The third argument of mvn is CACHE/kafka-VERSION/pom.xml.
	programs := map[string]string{"id": "echo 1000", "mvn": `mkdir "${3%/*}/lib.partial"`, "openssl": "", "java": "echo openjdk 17.0.15"}
	cache := t.TempDir()
	output, err := runScript(t, cache, programs, "install", "kafka")
	require.NoError(t, err, output)
	assert.DirExists(t, cache+"/services/kafka/lib")
}
