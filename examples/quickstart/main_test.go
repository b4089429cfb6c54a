package main

import (
	"bufio"
	"bytes"
	"context"
	"database/sql"
	"fmt"
	"html"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	_ "modernc.org/sqlite"

	"github.com/settlemq/settle/internal/testkit/services"
)

// TestMain runs the command instead of the tests if QUICKSTART_RUN is set.
func TestMain(m *testing.M) {
	if os.Getenv("QUICKSTART_RUN") != "" {
		main()
		return
	}
	goleak.VerifyTestMain(m)
}

// command returns a subprocess that runs the quickstart, and the buffer that receives its output.
func command(args ...string) (*exec.Cmd, *bytes.Buffer) {
	cmd := exec.Command(os.Args[0], args...)
	cmd.Env = append(os.Environ(), "QUICKSTART_RUN=1")
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	return cmd, &out
}

// receiver is a webhook endpoint that counts requests by event ID and by body.
type receiver struct {
	*httptest.Server
	answer func(body string) int

	mu     sync.Mutex // guards the fields below
	taken  map[string]int
	bodies map[string]int
}

func newReceiver(t *testing.T, answer func(body string) int) *receiver {
	r := &receiver{answer: answer, taken: make(map[string]int), bodies: make(map[string]int)}
	r.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		var body bytes.Buffer
		_, _ = body.ReadFrom(req.Body)
		r.mu.Lock()
		r.taken[req.Header.Get(eventHeader)]++
		r.bodies[body.String()]++
		r.mu.Unlock()
		w.WriteHeader(r.answer(body.String()))
	}))
	t.Cleanup(r.Close)
	return r
}

func (r *receiver) counts() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	all := make(map[string]int, len(r.taken))
	for id, n := range r.taken {
		all[id] = n
	}
	return all
}

func TestRun_EndsWithEmptyQueue(t *testing.T) {
	t.Parallel()
	cmd, out := command()
	require.NoError(t, cmd.Run(), out.String())
	assert.Contains(t, out.String(), "120 webhooks enqueued")
	assert.Contains(t, out.String(), "endpoint rejected the event: 422")
	assert.Contains(t, out.String(), "still queued      0")
}

// With -problems the command keeps running. A dead letter that is redriven in the web UI must be
// delivered, and every page must show the sample shop's data.
func TestUI_RedrivesDeadLetter(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "events.jsonl")
	require.NoError(t, os.WriteFile(file, []byte("1\n2\n"), 0o600))
	var fixed atomic.Bool
	to := newReceiver(t, func(body string) int {
		if body == "2" && !fixed.Load() {
			return http.StatusNotFound
		}
		return http.StatusOK
	})
	cmd, _ := command("-events", file, "-url", to.URL, "-problems", "-timeout", "1m")
	cmd.Stdout = nil
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	var link string
	for lines := bufio.NewScanner(out); link == "" && lines.Scan(); {
		_, after, _ := strings.Cut(lines.Text(), "press Redrive on ")
		link, _, _ = strings.Cut(after, " ")
	}
	require.NotEmpty(t, link)
	address, _, _ := strings.Cut(link, "?") // the link's token sets a cookie
	fixed.Store(true)
	jar, err := cookiejar.New(nil)
	require.NoError(t, err)
	browser := &http.Client{Jar: jar}
	defer browser.CloseIdleConnections()
	view := func(answer *http.Response, err error) string {
		require.NoError(t, err)
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		return html.UnescapeString(string(text))
	}
	letters := regexp.MustCompile(`<a href="([^"]*)">\w+<span class="unseen"> dead in [^<]*webhooks`).FindStringSubmatch(view(browser.Get(link)))
	require.NotEmpty(t, letters)
	view(browser.PostForm(address+letters[1], url.Values{"do": {"send back"}}))
	assert.Eventually(t, func() bool {
		return strings.Contains(view(browser.Get(address+letters[1])), "1 dead letter redriven")
	}, services.Patience(30*time.Second), 10*time.Millisecond)
	assert.Eventually(t, func() bool {
		to.mu.Lock()
		defer to.mu.Unlock()
		return to.bodies["2"] == 2
	}, services.Patience(30*time.Second), time.Millisecond)
	for query, want := range map[string]string{
		"?view=limits": `2 of 2 running`, "?view=schedules": `sales report`, "?view=outbox": `Scheduled</dt><dd>[1-9]`, "?view=services": `(?s)open.*open`,
		"?view=workers": `(?s)No live worker.*live.*payment\.charge`, "?": `(?s)Needs attention.*jobs/exports.*jobs/newsletters`,
		"?view=schedules&store=stored_schedules&state=problems": `(?s)digest/initech.*invalid recipient.*1 of 1 schedule`,
		"?view=history&queue=jobs/shop":                         `Backlog in the last hour`,
		"":                                                      `(?s)class="stalled"><span><strong>jobs/images.*class="failing-jobs"><span><strong>jobs/billing.*certificate has expired`,
	} {
		assert.Eventually(t, func() bool {
			return regexp.MustCompile(want).MatchString(view(browser.Get(address + query)))
		}, services.Patience(30*time.Second), 50*time.Millisecond, "%s shows %s", query, want)
	}
	everyState := regexp.MustCompile(`>[1-9]\d*<span class="unseen"> \w+ in jobs/shop`)
	assert.Eventually(t, func() bool {
		return len(everyState.FindAllString(view(browser.Get(address)), -1)) == 6
	}, services.Patience(30*time.Second), 50*time.Millisecond, "the shop has jobs in every state")
	require.NoError(t, cmd.Process.Signal(os.Interrupt))
	_, _ = io.Copy(io.Discard, out)
	assert.NoError(t, cmd.Wait())
}

func TestEvents_DeliversEachLineOfAFile(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "events.jsonl")
	long := `"` + strings.Repeat("x", 200_000) + `"`
	lines := []string{"\ufeff" + `{"a":1}`, ``, `7`, `"text"`, `null`, `{"a":1}`, long}
	require.NoError(t, os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600)) // no final newline
	to := newReceiver(t, func(body string) int {
		switch body {
		case "7":
			return http.StatusNotFound
		case "null":
			return http.StatusBadGateway
		}
		return http.StatusOK
	})
	cmd, out := command("-events", file, "-url", to.URL, "-attempts", "2", "-timeout", "1m")
	require.NoError(t, cmd.Run(), out.String())
	assert.Contains(t, out.String(), "6 webhooks enqueued")
	assert.Equal(t, map[string]int{`{"a":1}`: 2, "7": 1, `"text"`: 1, "null": 2, long: 1}, to.bodies,
		"each line is an event, a rejected one is sent once, and a failing one until the attempt limit")
	assert.Contains(t, out.String(), "endpoint failed: 502")
	assert.Contains(t, out.String(), "endpoint rejected the event: 404")
}

func TestEvents_MalformedFileEnqueuesNothing(t *testing.T) {
	t.Parallel()
	to := newReceiver(t, func(string) int { return http.StatusOK })
	file := filepath.Join(t.TempDir(), "events.json")
	for content, want := range map[string]string{
		"1\nnot json\n":     "line 2: invalid JSON",
		"1\n\n{\"cut\":":    "line 3: invalid JSON",
		"[1] [2]":           "line 1: invalid JSON",
		"[\n  1,\n  2\n]\n": "-format json",
	} {
		require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
		cmd, out := command("-events", file, "-url", to.URL)
		assert.Error(t, cmd.Run())
		assert.Contains(t, out.String(), want)
	}
	assert.Empty(t, to.counts())

	require.NoError(t, os.WriteFile(file, []byte("\xff\xfe[\x001\x00,\x00\r\x00\n\x002\x00]\x00"), 0o600))
	cmd, out := command("-events", file, "-format", "json", "-url", to.URL, "-timeout", "1m")
	require.NoError(t, cmd.Run(), out.String())
	assert.Len(t, to.counts(), 2)
}

// The process is killed partway through the events and started again. Every event must be delivered,
// and none that was acknowledged before the kill may be delivered again.
func TestRun_ResumesAfterKill(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "webhooks.db")
	file := filepath.Join(dir, "events.jsonl")
	var lines strings.Builder
	const total = 400
	for i := range total {
		fmt.Fprintf(&lines, "{\"event\":%d}\n", i)
	}
	require.NoError(t, os.WriteFile(file, []byte(lines.String()), 0o600))
	var requests atomic.Int32
	killed, markKilled := context.WithCancel(t.Context())
	defer markKilled()
	to := newReceiver(t, func(string) int {
		if requests.Add(1) > total/2 {
			<-killed.Done() // so that the process cannot finish, however late the kill is
		}
		return http.StatusOK
	})
	args := []string{"-db", path, "-events", file, "-url", to.URL, "-timeout", "1m"}

	first, out := command(args...)
	require.NoError(t, first.Start())
	require.Eventually(t, func() bool { return len(to.counts()) > total/4 }, services.Patience(30*time.Second), time.Millisecond, "%s", out)
	require.NoError(t, first.Process.Kill())
	_ = first.Wait()
	markKilled()
	before := to.counts()
	require.Less(t, len(before), total, "the process must be killed before it finishes")
	left := queued(t, path)

	second, out := command(args...)
	require.NoError(t, second.Run(), out.String())
	assert.Contains(t, out.String(), fmt.Sprintf("0 webhooks enqueued, %d already known", total))
	after := to.counts()
	assert.Len(t, after, total, "nothing is lost")
	for id, n := range after {
		if !left[id] {
			assert.Equal(t, before[id], n, "%s was delivered again after its ack", id)
		}
	}
	assert.Empty(t, queued(t, path))
}

// queued returns the IDs of the events in the queue.
func queued(t *testing.T, path string) map[string]bool {
	t.Helper()
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer db.Close()
	rows, err := db.Query(`SELECT headers ->> ? FROM webhooks WHERE queue = 'webhooks'`, `$."`+eventHeader+`"`)
	require.NoError(t, err)
	defer rows.Close()
	all := make(map[string]bool)
	for rows.Next() {
		var id string
		require.NoError(t, rows.Scan(&id))
		all[id] = true
	}
	require.NoError(t, rows.Err())
	return all
}

// Following a redirect would drop the body and look like a successful delivery.
func TestDeliver_DoesNotFollowRedirects(t *testing.T) {
	t.Parallel()
	elsewhere := newReceiver(t, func(string) int { return http.StatusOK })
	redirecting := httptest.NewServer(http.RedirectHandler(elsewhere.URL, http.StatusFound))
	defer redirecting.Close()
	file := filepath.Join(t.TempDir(), "events.jsonl")
	require.NoError(t, os.WriteFile(file, []byte("1\n"), 0o600))
	cmd, out := command("-events", file, "-url", redirecting.URL, "-timeout", "1m")
	require.NoError(t, cmd.Run(), out.String())
	assert.Contains(t, out.String(), "endpoint redirected: 302 Found to "+elsewhere.URL)
	assert.Empty(t, elsewhere.counts())
}

func TestRun_RejectsInvalidArguments(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, c := range []struct {
		args []string
		want string
	}{
		{[]string{"-events", filepath.Join(dir, "absent.jsonl")}, "no such file"},
		{[]string{"-url", "localhost:80"}, "is not an HTTP URL"},
		{[]string{"-workers", "-1"}, "-workers -1"},
		{[]string{"-attempts", "0"}, "-attempts 0"},
		{[]string{"-timeout", "0s"}, "-timeout"},
		{[]string{"-db", dir}, dir},
		{[]string{"surplus"}, "surplus"},
	} {
		cmd, out := command(c.args...)
		assert.Error(t, cmd.Run(), "%v", c.args)
		assert.Contains(t, out.String(), c.want)
		assert.NotContains(t, out.String(), "panic")
	}
}
