//go:build !basic

package shop

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/ops/uitoken"
	"github.com/settlemq/settle/internal/testkit/services"
)

// program is the shop or the warehouse, as a process that can be killed and restarted.
type program struct {
	path                   string
	arguments, environment []string
	process                *exec.Cmd

	mu  sync.Mutex // guards log
	log bytes.Buffer
}

func (p *program) start(t *testing.T) {
	t.Helper()
	p.process = exec.Command(p.path, p.arguments...)
	p.process.Env = p.environment
	p.process.Stderr = p
	require.NoError(t, p.process.Start())
}

// killAndRestart sends SIGKILL to the process and starts a new one.
func (p *program) killAndRestart(t *testing.T) {
	t.Helper()
	require.NoError(t, p.process.Process.Kill())
	_ = p.process.Wait()
	p.start(t)
}

// stop sends SIGTERM, as Kubernetes does, and expects the process to drain and exit with status 0.
func (p *program) stop(t *testing.T) {
	assert.NoError(t, p.process.Process.Signal(syscall.SIGTERM))
	assert.NoError(t, p.process.Wait(), p.path)
	if t.Failed() {
		t.Logf("%s:\n%s", p.path, p.output())
	}
}

// Write collects the process's log.
func (p *program) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.Write(text)
}

func (p *program) output() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

// uiToken opens the web UI of both programs.
const uiToken = "test"

var client = &http.Client{
	Timeout:       services.Patience(10 * time.Second),
	Transport:     &http.Transport{DisableKeepAlives: true},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// url returns the last address that the program logged for an audience, "customers" or "operators".
// It returns "" if there is none yet.
func (p *program) url(audience string) string {
	urls := regexp.MustCompile("listening for="+audience+` url=(\S+)\n`).FindAllStringSubmatch(p.output(), -1)
	if urls == nil {
		return ""
	}
	return urls[len(urls)-1][1]
}

// request sends an HTTP request to the program's address for an audience. The code is 0 if there is
// no response.
func (p *program) request(t *testing.T, method, audience, path, body string) (code int, answer string) {
	t.Helper()
	url := p.url(audience)
	if url == "" {
		return 0, "the program is not listening yet"
	}
	req, err := http.NewRequestWithContext(context.Background(), method, url+path, strings.NewReader(body))
	if !assert.NoError(t, err) {
		return 0, ""
	}
	req.AddCookie(uitoken.Token(uiToken).Cookie(req.Host))
	if strings.HasPrefix(body, "do=") { // a form of the web UI
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		req.Header.Set("Origin", url)
	}
	response, err := client.Do(req)
	if err != nil {
		return 0, err.Error()
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return 0, err.Error()
	}
	return response.StatusCode, string(text)
}
