package main

import (
	"bufio"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// oneEvent returns a command that delivers a single webhook to the receiver.
func oneEvent(t *testing.T, to *receiver, args ...string) *exec.Cmd {
	file := filepath.Join(t.TempDir(), "events.jsonl")
	require.NoError(t, os.WriteFile(file, []byte("1\n"), 0o600))
	cmd, _ := command(append(args, "-events", file, "-url", to.URL, "-timeout", "1m")...)
	cmd.Env = append(cmd.Env, "TMPDIR="+t.TempDir()) // a killed process leaves its files behind
	t.Cleanup(func() {
		if cmd.Process != nil {
			_ = cmd.Process.Kill() // fails if the process has exited
		}
	})
	return cmd
}

// awaitPage waits until the page meets the condition.
func awaitPage(t *testing.T, address string, condition func(page string) bool) {
	t.Helper()
	jar, err := cookiejar.New(nil)
	require.NoError(t, err)
	client := &http.Client{Jar: jar, Transport: &http.Transport{DisableKeepAlives: true}}
	deadline := time.After(services.Patience(30 * time.Second))
	for {
		answer, err := client.Get(address)
		require.NoError(t, err)
		page, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		if condition(string(page)) {
			return
		}
		select {
		case <-deadline:
			t.Fatalf("%s still shows:\n%s", address, page)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func TestUI_ShowsAHealthyShopUntilSIGTERM(t *testing.T) {
	t.Parallel()
	cmd := oneEvent(t, newReceiver(t, func(string) int { return http.StatusOK }), "-ui")
	cmd.Stdout = nil
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	var address string
	for lines := bufio.NewScanner(out); address == "" && lines.Scan(); {
		_, address, _ = strings.Cut(lines.Text(), "web UI: ")
	}
	require.NotEmpty(t, address)

	home, _, _ := strings.Cut(address, "?")
	awaitPage(t, home, regexp.MustCompile("the token is missing").MatchString)

	item := regexp.MustCompile(`<li class="([\w-]+)"><span>(?:<strong>)?([^<]*)`)
	awaitPage(t, address, func(page string) bool {
		var problems []string
		for _, found := range item.FindAllStringSubmatch(page, -1) {
			problems = append(problems, found[1]+" "+found[2])
		}
		return slices.Equal(problems, []string{"failing-jobs jobs/billing", "dead-letters jobs/shop"})
	})
	awaitPage(t, address+"&view=batches", regexp.MustCompile(`(?s)stock reports.*catalog import.*40 of 40`).MatchString)

	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	_, _ = io.Copy(io.Discard, out)
	assert.NoError(t, cmd.Wait())
}

// The first interrupt starts a drain that waits for the handler. A further one must end the process.
func TestRun_ExitsOnSecondInterrupt(t *testing.T) {
	t.Parallel()
	to := newReceiver(t, func(string) int {
		<-t.Context().Done()
		return http.StatusOK
	})
	cmd := oneEvent(t, to)
	require.NoError(t, cmd.Start())
	require.Eventually(t, func() bool { return len(to.counts()) > 0 }, services.Patience(30*time.Second), time.Millisecond)
	exited := make(chan error, 1)
	go func() { exited <- cmd.Wait() }()
	for {
		_ = cmd.Process.Signal(os.Interrupt) // fails if the process has exited
		select {
		case err := <-exited:
			assert.EqualError(t, err, "signal: interrupt")
			return
		case <-time.After(20 * time.Millisecond):
		}
	}
}
