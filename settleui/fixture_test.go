package settleui_test

import (
	"context"
	"errors"
	"html"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// database is a SQLite file with the queue jobs/emails.
type database struct {
	*sqlite.DB
	t      *testing.T
	emails *sqlite.Queue
	log    logBuffer
}

func newDatabase(t *testing.T) *database {
	t.Helper()
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	table := sqlq.Standard("jobs", "emails")
	table.Priority = "priority"
	table.ProcessedAt = "processed_at"
	d := &database{DB: db, t: t, emails: db.Queue(table)}
	require.NoError(t, d.emails.CreateTable(t.Context()))
	return d
}

// onFakeClock runs a parallel test on the fake clock. A page limits its queries, and a POST waits only
// briefly for its operation. In real time, a slow machine would therefore get other pages.
func onFakeClock(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// standalone serves the database without a runtime.
func (d *database) standalone(o settleui.Options) *visitor {
	o.Logger = d.log.logger()
	if o.Tables == nil {
		o.Tables = []sqlq.Browser{d.emails}
	}
	return &visitor{t: d.t, page: settleui.NewStandalone(o)}
}

// run runs rt until the test ends.
func run(t *testing.T, rt *settle.Runtime) {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		assert.NoError(t, <-done)
	})
}

// consume handles each job according to its type, and returns the runtime's UI.
func (d *database) consume(control settle.Control, services ...settle.Service) *visitor {
	rt := &settle.Runtime{Logger: d.log.logger(), Control: control}
	release := make(chan struct{})
	rt.Handle(d.emails, func(_ context.Context, job *settle.Delivery) settle.Outcome {
		switch job.Type {
		case "retry":
			return settle.RetryAfter(time.Hour, errors.New("mailbox full"))
		case "snooze":
			return settle.Snooze(time.Hour)
		case "hang":
			<-release
		case "":
		default:
			return settle.DeadLetter(errors.New("rejected: " + job.Key))
		}
		return settle.Ack()
	}, settle.Options{Workers: 4, MaxAttempts: 5, DeadLetter: "emails.dead"})
	rt.Add(services...)
	v := &visitor{t: d.t, page: settleui.New(rt, settleui.Options{})}
	run(d.t, rt)
	d.t.Cleanup(func() { close(release) })
	return v
}

func (d *database) publish(times int, m settle.Message) {
	d.t.Helper()
	all := make([]settle.Message, times)
	for i := range all {
		all[i] = m
	}
	require.NoError(d.t, d.emails.Publish(d.t.Context(), all...))
}

func (d *database) count(state sqlq.JobState) int {
	ids, err := d.emails.SelectJobs(d.t.Context(), sqlq.JobFilter{State: state, DeadLetter: "emails.dead"})
	assert.NoError(d.t, err)
	return len(ids)
}

func (d *database) await(state sqlq.JobState, n int) {
	d.t.Helper()
	require.Eventually(d.t, func() bool { return d.count(state) == n }, timeout, 10*tick, "%d %s jobs", n, state)
}

// at returns an address in the queue, given pairs of parameters and values.
func (d *database) at(more ...string) string {
	return "?" + form(append(more, "source", d.emails.Name())...).Encode()
}

func form(pairs ...string) url.Values {
	values := make(url.Values)
	for i := 0; i < len(pairs); i += 2 {
		values.Add(pairs[i], pairs[i+1])
	}
	return values
}

type logBuffer struct {
	mu   sync.Mutex // guards text
	text strings.Builder
}

func (b *logBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

func (b *logBuffer) logger() *slog.Logger { return slog.New(slog.NewTextHandler(b, nil)) }

func (b *logBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}

// visitor uses the UI like a browser without JavaScript.
type visitor struct {
	t    *testing.T
	page http.Handler
}

// view is a page that a visitor has reached.
type view struct {
	visitor *visitor
	address string
	code    int
	html    string
}

// send makes a request and follows redirects. It posts values if they are not nil.
func (v *visitor) send(address string, values url.Values) view {
	for {
		r := httptest.NewRequest(http.MethodGet, "/"+address, nil)
		if values != nil {
			r = httptest.NewRequest(http.MethodPost, "/"+address, strings.NewReader(values.Encode()))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		}
		w := httptest.NewRecorder()
		uitest.Local(v.page).ServeHTTP(w, r)
		switch w.Code {
		case http.StatusSeeOther:
			values = nil
		case http.StatusTemporaryRedirect:
		default:
			return view{v, address, w.Code, w.Body.String()}
		}
		address, _, _ = strings.Cut(w.Header().Get("Location"), "#")
	}
}

func (v *visitor) open(address string) view { return v.send(address, nil) }

func (v *visitor) post(address string, pairs ...string) view { return v.send(address, form(pairs...)) }

func (v *visitor) await(address, text string) {
	v.t.Helper()
	require.Eventually(v.t, func() bool { return strings.Contains(v.open(address).text(), text) }, timeout, 10*tick, "%q in %s", text, address)
}

var (
	tag         = regexp.MustCompile(`<[^>]*>`)
	link        = regexp.MustCompile(`<a [^>]*href="([^"]*)"[^>]*>(.*?)</a>`)
	postForm    = regexp.MustCompile(`method="post" action="([^"]*)"`)
	hiddenField = regexp.MustCompile(`<input type="hidden" name="([^"]*)" value="([^"]*)">`)
	doButton    = regexp.MustCompile(`<button [^>]*name="do" value="([^"]*)"`)
	checkbox    = regexp.MustCompile(`<input type="checkbox" name="pick" value="([^"]*)"`)
)

func textOf(markup string) string {
	return strings.Join(strings.Fields(html.UnescapeString(tag.ReplaceAllString(markup, " "))), " ")
}

func (p view) text() string { return textOf(p.html) }

// follow opens the first link whose text starts with the given text.
func (p view) follow(text string) view {
	p.visitor.t.Helper()
	for _, found := range link.FindAllStringSubmatch(p.html, -1) {
		if strings.HasPrefix(textOf(found[2]), text) {
			return p.visitor.open(html.UnescapeString(found[1]))
		}
	}
	require.Failf(p.visitor.t, "link not found", "%q in %s", text, p.text())
	return view{}
}

// ids returns the ids of the rows that can be selected.
func (p view) ids() (all []string) {
	for _, found := range checkbox.FindAllStringSubmatch(p.html, -1) {
		all = append(all, html.UnescapeString(found[1]))
	}
	return all
}

// submit submits the page's first form with its hidden fields and its first button.
func (p view) submit(more ...string) view {
	p.visitor.t.Helper()
	action := postForm.FindStringSubmatch(p.html)
	button := doButton.FindStringSubmatch(p.html)
	require.NotNil(p.visitor.t, button, p.text())
	more = append(more, "do", button[1])
	for _, field := range hiddenField.FindAllStringSubmatch(p.html, -1) {
		more = append(more, field[1], html.UnescapeString(field[2]))
	}
	return p.visitor.post(html.UnescapeString(action[1]), more...)
}

// confirm submits a confirmation and returns the text of the list once the operation has ended.
func (p view) confirm(more ...string) string {
	p.visitor.t.Helper()
	p = p.submit(more...)
	require.Eventually(p.visitor.t, func() bool {
		if strings.Contains(p.address, "work=") {
			p = p.visitor.open(p.address)
		}
		return !strings.Contains(p.address, "work=")
	}, timeout, 10*tick)
	return p.text()
}
