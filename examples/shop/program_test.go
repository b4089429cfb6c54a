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

	"github.com/settlemq/settle/internal/services"
)

// program is one of the two, as a process that can be killed and started again.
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

// kill is kill -9, and another start.
func (p *program) kill(t *testing.T) {
	t.Helper()
	require.NoError(t, p.process.Process.Kill())
	_ = p.process.Wait()
	p.start(t)
}

// stop ends the process as Kubernetes does: it drains and ends well.
func (p *program) stop(t *testing.T) {
	assert.NoError(t, p.process.Process.Signal(syscall.SIGTERM))
	assert.NoError(t, p.process.Wait(), p.path)
	if t.Failed() {
		t.Logf("%s:\n%s", p.path, p.said())
	}
}

// Write takes the log of the process.
func (p *program) Write(text []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.Write(text)
}

func (p *program) said() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.log.String()
}

var client = &http.Client{
	Timeout:       services.Patience(10 * time.Second),
	Transport:     &http.Transport{DisableKeepAlives: true},
	CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
}

// url is where the program listens for those people since its last start; empty: nowhere yet.
func (p *program) url(whom string) string {
	urls := regexp.MustCompile("listening for="+whom+` url=(\S+)\n`).FindAllStringSubmatch(p.said(), -1)
	if urls == nil {
		return ""
	}
	return urls[len(urls)-1][1]
}

// ask sends a request to where the program listens for those people. The code is 0 if there is no answer.
func (p *program) ask(t *testing.T, method, whom, path, body string) (code int, answer string) {
	t.Helper()
	url := p.url(whom)
	if url == "" {
		return 0, "it does not listen yet"
	}
	request, err := http.NewRequestWithContext(context.Background(), method, url+path, strings.NewReader(body))
	if !assert.NoError(t, err) {
		return 0, ""
	}
	if strings.HasPrefix(body, "do=") { // a button of the page
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		request.Header.Set("Origin", url)
	}
	response, err := client.Do(request)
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
