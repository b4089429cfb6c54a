package docs

import (
	"bufio"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq/postgres"
)

func TestProduction_MigratesRunsAJobAndStops(t *testing.T) {
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	env := append(os.Environ(), "INTERNAL_ADDR=127.0.0.1:0", "DATABASE_URL="+url)
	program := buildService(t)
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(2*time.Minute))
	defer cancel()
	migrate := func(env []string) {
		command := exec.CommandContext(ctx, program, "migrate")
		command.Env = env
		out, err := command.CombinedOutput()
		assert.NoError(t, err, "%s", out)
	}
	var replicas sync.WaitGroup
	for range 3 {
		replicas.Go(func() { migrate(env) })
	}
	replicas.Wait()
	migrate(append(env, "WITH_BATCHES=1"))
	db, err := postgres.Open(url, postgres.Options{})
	require.NoError(t, err)
	defer db.Close()
	assert.Zero(t, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM jobs_batch_parts"))

	service := exec.CommandContext(ctx, program)
	service.Env = env
	stdout, err := service.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, service.Start())
	lines := bufio.NewScanner(stdout)
	await := func(message string) (record struct{ Level, Msg, Address string }) {
		for record.Msg != message {
			require.True(t, lines.Scan(), "the service did not log %q", message)
			require.NoError(t, json.Unmarshal(lines.Bytes(), &record))
			require.NotEqual(t, "ERROR", record.Level, lines.Text())
		}
		return record
	}
	address := await("listening").Address
	call := func(method, path string) string {
		request, err := http.NewRequestWithContext(ctx, method, "http://"+address+path, nil)
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return response.Status + string(body)
	}
	assert.Equal(t, "200 OK", call("POST", "/signup?email=ann@example.com"))
	await("welcome email sent")
	require.Eventually(t, func() bool { return strings.HasPrefix(call("GET", "/readyz"), "200") }, sqltest.Deadline, 10*time.Millisecond)
	assert.Contains(t, call("GET", "/metrics"), "settle_handled_messages_total")
	assert.Contains(t, call("GET", "/settle"), "jobs/emails")
	require.NoError(t, service.Process.Signal(syscall.SIGTERM))
	await("subscription drained")
	assert.NoError(t, service.Wait())
}

// buildService builds the service of production.md and returns the path of the program.
func buildService(t *testing.T) string {
	dir := t.TempDir()
	for _, block := range fenced.FindAllStringSubmatch(read(t, "production.md"), -1) {
		if block[1] == "go" {
			first, _, _ := strings.Cut(block[2], "\n")
			require.NoError(t, os.WriteFile(filepath.Join(dir, first[3:]), []byte(block[2]), 0o600))
		}
	}
	addBatches(t, dir)
	build(t, dir)
	return filepath.Join(dir, "program")
}

// addBatches gives the service the tables and the service of job batches, if WITH_BATCHES is set.
func addBatches(t *testing.T, dir string) {
	insert := func(file, after, code string) {
		path := filepath.Join(dir, file)
		text := read(t, path)
		require.Contains(t, text, after)
		require.NoError(t, os.WriteFile(path, []byte(strings.Replace(text, after, after+code, 1)), 0o600))
	}
	insert("tables.go", "t.control.Migrations()", ", t.batchTables()")
	insert("main.go", "tel.Observe(rt)", "; t.serveBatches(rt)")
	require.NoError(t, os.WriteFile(filepath.Join(dir, "batches.go"), []byte(batchTables), 0o600))
}

const batchTables = `package main

import (
	"os"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
)

func (t tables) batchTables() sqlq.Migrations {
	if os.Getenv("WITH_BATCHES") == "" {
		return sqlq.Migrations{}
	}
	return batch.New(t.emails, batch.Options{}).Migrations()
}

func (t tables) serveBatches(rt *settle.Runtime) {
	if os.Getenv("WITH_BATCHES") != "" {
		rt.Add(batch.New(t.emails, batch.Options{}))
	}
}
`
