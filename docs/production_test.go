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
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
)

func TestProduction_MigratesRunsAJobAndStops(t *testing.T) {
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	program := buildService(t)
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(2*time.Minute))
	defer cancel()
	service := exec.CommandContext(ctx, program)
	service.Env = append(os.Environ(), "DATABASE_URL="+url)
	stdout, err := service.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, service.Start())
	lines := bufio.NewScanner(stdout)
	await := func(message string) (record struct{ Level, Msg, Public, Private string }) {
		for record.Msg != message {
			require.True(t, lines.Scan(), "the service did not log %q", message)
			require.NoError(t, json.Unmarshal(lines.Bytes(), &record))
			require.NotEqual(t, "ERROR", record.Level, lines.Text())
		}
		return record
	}
	ports := await("listening")
	call := func(method, target string) string {
		request, err := http.NewRequestWithContext(ctx, method, "http://"+target, nil)
		require.NoError(t, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(t, err)
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return response.Status + string(body)
	}
	assert.Equal(t, "200 OK", call("POST", ports.Public+"/signup?email=ann@example.com"))
	await("welcome email sent")
	require.Eventually(t, func() bool { return strings.HasPrefix(call("GET", ports.Private+"/readyz"), "200") }, sqltest.Deadline, 10*time.Millisecond)
	require.Eventually(t, func() bool { // the job is counted after its handler has logged
		return strings.Contains(call("GET", ports.Private+"/metrics"), "settle_handled_messages_total")
	}, sqltest.Deadline, 10*time.Millisecond)
	assert.Contains(t, call("GET", ports.Private+"/metrics"), "messaging_client_sent_messages_total")
	assert.Contains(t, call("GET", ports.Private+"/settle/"), "jobs/emails")
	assert.Contains(t, call("GET", ports.Public+"/settle/"), "404")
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
	adaptService(t, dir)
	build(t, dir)
	return filepath.Join(dir, "program")
}

// adaptService makes the service listen on free loopback ports, and use batches if WITH_BATCHES is set.
func adaptService(t *testing.T, dir string) {
	path := filepath.Join(dir, "main.go")
	text := read(t, path)
	for old, code := range map[string]string{
		"server.ListenAndServe()": "server.Serve(listeners()[address])",
		"exitOnError(a.Run(ctx))": `if os.Getenv("WITH_BATCHES") != "" { a.Batches(emails) }; exitOnError(a.Run(ctx))`,
	} {
		require.Contains(t, text, old)
		text = strings.Replace(text, old, code, 1)
	}
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "listeners.go"), []byte(loopbackListeners), 0o600))
}

const loopbackListeners = `package main

import (
	"log/slog"
	"net"
	"sync"
)

var listeners = sync.OnceValue(func() map[string]net.Listener {
	public, err := net.Listen("tcp", "127.0.0.1:0")
	exitOnError(err)
	private, err := net.Listen("tcp", "127.0.0.1:0")
	exitOnError(err)
	slog.Info("listening", "public", public.Addr().String(), "private", private.Addr().String())
	return map[string]net.Listener{":8080": public, ":8081": private}
})
`
