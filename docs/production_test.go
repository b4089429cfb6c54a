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
	env := append(os.Environ(), "INTERNAL_ADDR=127.0.0.1:0", "DATABASE_URL="+sqltest.Home(t, sqltest.Postgres))
	dir := t.TempDir()
	for _, block := range fenced.FindAllStringSubmatch(read(t, "production.md"), -1) {
		if first, _, _ := strings.Cut(block[2], "\n"); block[1] == "go" {
			require.NoError(t, os.WriteFile(filepath.Join(dir, first[3:]), []byte(block[2]), 0o600))
		}
	}
	build(t, dir)
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer cancel()
	migrate, service := exec.CommandContext(ctx, filepath.Join(dir, "program"), "migrate"), exec.CommandContext(ctx, filepath.Join(dir, "program"))
	migrate.Env, service.Env = env, env
	out, err := migrate.CombinedOutput()
	require.NoError(t, err, "%s", out)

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
