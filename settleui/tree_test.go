package settleui_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var (
	document = job.Define[[]string]("document").Returns[string]()
	embed    = job.Define[string]("embed").Returns[string]()
	reviewed = job.DefineSignal[string]("reviewed")
)

// pipeline is a running app. Its documents map their pages in the queue "pages", and then await a review.
type pipeline struct {
	t       *testing.T
	docs    *sqlite.Queue
	batches *batch.Batches
	fixed   atomic.Bool // the page "bad" fails until then
	log     logBuffer
}

func newPipeline(t *testing.T) *pipeline {
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	p := &pipeline{t: t}
	a := app.New(db, app.Config{Logger: new(logBuffer).logger()})
	p.docs = a.Queue("docs", 2)
	p.batches = a.Batches(a.Queue("pages", 2))
	a.Router.Use(embed, reviewed)
	embed.Work(a.Router, func(_ context.Context, page string, _ *settle.Delivery) (string, error) {
		switch {
		case page == "slow":
			return "", job.Snooze(time.Hour)
		case page == "bad" && !p.fixed.Load():
			return "", settle.Permanent(errors.New("<i>unreadable</i>"))
		}
		return page, nil
	})
	document.Work(a.Router, func(ctx context.Context, pages []string, _ *settle.Delivery) (string, error) {
		if _, err := embed.Map(ctx, "<b>pages</b>", pages, job.To("pages")); err != nil {
			return "", err
		}
		review, _, err := reviewed.For("2").Await(ctx, 72*time.Hour)
		return review, err
	})
	require.NoError(t, a.Migrate(t.Context()))
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(t, a.Run(ctx)) })
	t.Cleanup(func() {
		cancel()
		running.Wait()
		assert.NoError(t, db.Close())
	})
	return p
}

func (p *pipeline) visitor(o settleui.Options) *visitor {
	o.Logger = p.log.logger()
	o.Batches = []*batch.Batches{p.batches}
	if o.Sources == nil {
		o.Tables = []sqlq.Browser{p.docs}
	}
	return &visitor{t: p.t, page: settleui.NewStandalone(o)}
}

// start enqueues a document, and returns its id and its address once its page has the text.
func (p *pipeline) start(text string, pages ...string) (id, address string) {
	id, err := document.Enqueue(p.t.Context(), p.docs, pages)
	require.NoError(p.t, err)
	address = "?" + form("source", p.docs.Name(), "job", id).Encode()
	p.visitor(settleui.Options{}).await(address, text)
	return id, address
}

func hiding(hidden settleui.Field) settleui.Options {
	return settleui.Options{MaySee: func(_ *http.Request, f settleui.Field) bool { return f != hidden }}
}

const awaitsReview = `Waits for signal "reviewed", round "2". The wait ends in`

func TestTree_LinksParentChildrenAndBatch(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		p := newPipeline(t)
		id, address := p.start("31 of 32 ended, 1 failed", append(strings.Split(strings.Repeat("x", 30), ""), "slow", "bad")...)
		v := p.visitor(settleui.Options{})
		page := v.open(address)
		assert.Contains(t, page.text(), `Waits for the child jobs of "<b>pages</b>".`)
		assert.Regexp(t, `12 not shown.* 33 embed "bad" <i>unreadable</i> pages.dead dead .* 32 embed "slow" pages scheduled .* 2 embed "x" pages succeeded`, page.text())
		assert.NotContains(t, page.html, "<b>pages")
		assert.NotContains(t, page.html, "<i>unreadable")
		for _, link := range []string{"32", "33", "Show the batch"} {
			assert.Contains(t, page.follow(link).follow("document #"+id).text(), "Waits for the child jobs", link)
		}

		only := func(q sqlq.Browser) *visitor {
			return p.visitor(settleui.Options{Sources: func(context.Context) ([]control.Watched, error) {
				return []control.Watched{{Source: q.(settle.DepthSource)}}, nil
			}})
		}
		text := only(p.docs).open(address).text()
		assert.Contains(t, text, "32 not shown")
		assert.NotContains(t, text, "unreadable")
		child := only(p.docs.WithQueue("pages")).open(page.follow("32").address)
		assert.Equal(t, http.StatusOK, child.code)
		assert.NotContains(t, child.text(), "Parent job")
	})
}

func TestSignal_IsValidatedSentOnceAndLogged(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		p := newPipeline(t)
		id, address := p.start(awaitsReview)
		v := p.visitor(settleui.Options{})
		send := func(v *visitor, name, value string) view {
			return v.post(address, "do", "signal", "signal", name, "round", "2", "value", value)
		}
		assert.Contains(t, v.open(address).html, `name="signal" value="reviewed"`)
		for _, bad := range [][2]string{{"reviewed", "yes"}, {"reviewed", ""}, {"a/b", "1"}, {"", "1"}, {"reviewed", `"` + strings.Repeat("x", 64<<10) + `"`}} {
			assert.Equal(t, http.StatusBadRequest, send(v, bad[0], bad[1]).code, "%.20q", bad)
		}
		for _, o := range []settleui.Options{{ReadOnly: true}, hiding(settleui.FieldSteps), hiding(settleui.FieldArguments)} {
			assert.NotContains(t, p.visitor(o).open(address).html, `name="signal"`)
			assert.Equal(t, http.StatusForbidden, send(p.visitor(o), "reviewed", `"no"`).code)
		}
		foreign := httptest.NewRequest(http.MethodPost, "/"+address, strings.NewReader(form("do", "signal", "signal", "reviewed", "round", "2", "value", `"no"`).Encode()))
		foreign.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		foreign.Header.Set("Sec-Fetch-Site", "cross-site")
		w := httptest.NewRecorder()
		uitest.Local(v.page).ServeHTTP(w, foreign)
		assert.Equal(t, http.StatusForbidden, w.Code)

		// Only the worker knows the type of the value.
		assert.Equal(t, http.StatusOK, send(v, "reviewed", `{"secret":1}`).code)
		v.await(address, `Signal "reviewed", round "2" was rejected`)
		assert.Contains(t, v.open(address).follow("Show the signal").text(), "cannot decode")

		assert.Equal(t, http.StatusOK, send(v, "reviewed", `"<u>secret</u>"`).code)
		assert.Equal(t, http.StatusConflict, send(v, "reviewed", `"second"`).code)
		review, err := document.Wait(t.Context(), p.docs, id)
		require.NoError(t, err)
		assert.Equal(t, "<u>secret</u>", review)
		page := v.open(address)
		assert.Contains(t, page.text(), "reviewed/2 received at")
		assert.NotContains(t, page.html, "<u>")
		assert.NotContains(t, page.html, `name="signal"`)
		assert.Equal(t, http.StatusConflict, send(v, "other", "1").code, "the job has ended")
		assert.Equal(t, 2, strings.Count(p.log.String(), "signal sent from web UI"))
		assert.NotContains(t, p.log.String(), "secret")
	})
}

func TestMaySee_CoversTheValuesOfSignals(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		p := newPipeline(t)
		id, address := p.start(awaitsReview)
		require.NoError(t, reviewed.For("1").Send(t.Context(), p.docs, id, "secret"))
		require.NoError(t, job.DefineSignal[[]string]("reviewed").Send(t.Context(), p.docs, id, []string{"secret"}))
		all := p.visitor(settleui.Options{})
		all.await(address, `Signal "reviewed", round "1" is unread`)
		all.await(address, "was rejected")
		signals := p.docs.WithQueue("settle.signal.reviewed").Name()
		// A cancelled signal is a completed job.
		require.NoError(t, reviewed.For("3").Send(t.Context(), p.docs, id, "secret"))
		all.await(address, `round "3" is unread`)
		synctest.Wait()
		_, err := p.docs.WithQueue("settle.signal.reviewed").ChangeJobs(t.Context(), []string{"4"}, sqlq.JobChange{Action: sqlq.JobCancel})
		require.NoError(t, err)
		in := func(pairs ...string) string { return "?" + form(append(pairs, "source", signals)...).Encode() }
		table := all.open("?").follow("All jobs").address
		pages := []string{
			address, in("state", "completed"), in("job", "2"), in("state", "dead"), in("job", "3"),
			in("state", "dead", "ask", "delete"), in("state", "completed", "ask", string(sqlq.JobRunAgain)), in(),
			"?view=search&type=reviewed", "?view=search&type=reviewed&state=dead", "?" + form("source", sourceOf(t, table), "state", "dead").Encode(),
			"?" + form("source", sourceOf(t, table), "state", "completed").Encode(),
		}
		for _, page := range pages {
			require.Contains(t, all.open(page).text(), "secret", page)
		}
		for _, field := range []settleui.Field{settleui.FieldSteps, settleui.FieldArguments} {
			v := p.visitor(hiding(field))
			for _, page := range pages {
				got := v.open(page)
				assert.Equal(t, http.StatusOK, got.code, page)
				assert.NotContains(t, got.html, "secret", "%s without %s", page, field)
			}
			for _, page := range []string{in("state", "completed"), "?view=search", pages[len(pages)-1]} {
				assert.Equal(t, http.StatusForbidden, v.open(page+"&argument=OK%3Dtrue").code, page)
			}
		}
		steps := p.visitor(hiding(settleui.FieldSteps))
		assert.NotContains(t, steps.open(address).text(), "reviewed")
		assert.Equal(t, http.StatusOK, steps.open("?"+form("source", p.docs.Name(), "state", "ready", "argument", "OK=true").Encode()).code)
	})
}

// sourceOf returns the parameter "source" of an address.
func sourceOf(t *testing.T, address string) string {
	source := httptest.NewRequest(http.MethodGet, "/"+address, nil).URL.Query().Get("source")
	require.NotEmpty(t, source, address)
	return source
}

func TestResume_ContinuesDeadAndCancelledJobs(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		p := newPipeline(t)
		id, address := p.start("Resume this job", "x", "bad")
		v := p.visitor(settleui.Options{})
		child := v.open(address).follow("3")
		assert.Contains(t, child.text(), "resume the parent job "+id+" instead")
		assert.Regexp(t, "1 dead letter redriven.* will not notice .* resume the parent job "+id, child.confirm())
		v.await(child.address, "unreadable")

		readOnly := p.visitor(settleui.Options{ReadOnly: true})
		assert.NotContains(t, readOnly.open(address).text(), "Resume")
		assert.Equal(t, http.StatusForbidden, readOnly.post(address, "do", "resume job").code)

		p.fixed.Store(true)
		fields := hiddenField.FindAllStringSubmatch(v.open(address).html, -1)
		ticket := fields[len(fields)-1][2]
		assert.Equal(t, http.StatusOK, v.post(address, "do", "resume job", "ticket", ticket).code)
		v.await(address, awaitsReview)
		assert.Contains(t, v.post(address, "do", "resume job").text(), "it is waiting")
		assert.Contains(t, p.log.String(), "job resumed from web UI")

		require.NoError(t, p.docs.Cancel(t.Context(), id))
		assert.NotContains(t, strings.ToLower(v.open(address).text()), "waits for")
		assert.Contains(t, v.post(address, "do", "resume job", "ticket", ticket).text(), "already been submitted")
		assert.Equal(t, http.StatusOK, v.post(address, "do", "resume job").code)
		v.await(address, awaitsReview)
		assert.Equal(t, http.StatusNotFound, v.post("?"+form("source", p.docs.Name(), "job", "99").Encode(), "do", "resume job").code)
	})
}
