package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const orders = `settlemem: queue "orders"`

const tick = time.Millisecond

var timeout = services.Patience(30 * time.Second)

// service is a runtime with one subscription to the queue "orders", and its UI. The handler
// dead-letters each message, with the body as the cause, until healthy is closed.
type service struct {
	settlemem.Broker
	t       *testing.T
	sub     *settle.Subscription
	page    http.Handler
	healthy chan struct{} // close it to make the handler ack
}

// serve starts a service with one dead letter per cause. The message IDs are m0, m1 and so on.
func serve(t *testing.T, o settleui.Options, causes ...string) *service {
	t.Helper()
	s := &service{t: t, healthy: make(chan struct{})}
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	s.sub = rt.Handle(s.Queue("orders"), func(_ context.Context, d *settle.Delivery) settle.Outcome {
		select {
		case <-s.healthy:
			return settle.Ack()
		default:
			return settle.DeadLetter(errors.New(string(d.Body)))
		}
	}, settle.Options{DeadLetter: "orders.dead"})
	s.page = settleui.New(rt, o)
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		assert.NoError(t, <-done)
	})
	require.Eventually(t, func() bool { return s.sub.Status().State == settle.StateOpen }, timeout, tick)
	for i, cause := range causes {
		require.NoError(t, s.Queue("orders").Publish(t.Context(), settle.Message{ID: fmt.Sprint("m", i), Body: []byte(cause)}))
	}
	require.NoError(t, s.Queue("orders").WaitEmpty(t.Context()))
	return s
}

// get requests the page with the given query and returns its status code and HTML.
func (s *service) get(query string) (int, string) {
	s.t.Helper()
	w := s.do(httptest.NewRequest(http.MethodGet, "/settle"+query, nil))
	return w.Code, w.Body.String()
}

func (s *service) do(r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	uitest.Local(s.page).ServeHTTP(w, r)
	return w
}

// post returns a same-origin form submission of the action do.
func post(query, do string) *http.Request {
	r := httptest.NewRequest(http.MethodPost, "/settle"+query, strings.NewReader(url.Values{"do": {do}}.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	r.Header.Set("Sec-Fetch-Site", "same-origin")
	return r
}

// awaitText waits until a page contains text. The counts are updated shortly after a message is
// settled.
func (s *service) awaitText(query, text string) {
	s.t.Helper()
	require.Eventually(s.t, func() bool {
		_, view := s.get(query)
		return strings.Contains(view, text)
	}, timeout, tick, "%q in %q", text, query)
}

// press submits the action do, follows the redirect and returns the HTML of that page.
func (s *service) press(query, do string) string {
	s.t.Helper()
	w := s.do(post(query, do))
	require.Equal(s.t, http.StatusSeeOther, w.Code, w.Body)
	to := w.Header().Get("Location")
	require.True(s.t, strings.HasPrefix(to, "?"), to)
	_, view := s.get(strings.TrimSuffix(to, "#registration-1"))
	return view
}

// finish submits an action on dead letters, waits for the operation to end and returns the HTML of
// the dead-letter list.
func (s *service) finish(query, do string) string {
	s.t.Helper()
	s.press(query, do)
	require.Eventually(s.t, func() bool {
		code, _ := s.get(dead("work", ""))
		return code == http.StatusSeeOther
	}, timeout, tick)
	_, view := s.get(dead())
	return view
}

// dead returns the query of the dead-letter page of "orders", extended by pairs of parameters and
// values.
func dead(more ...string) string {
	q := url.Values{"source": {orders}}
	for i := 0; i < len(more); i += 2 {
		q.Set(more[i], more[i+1])
	}
	return "?" + q.Encode()
}

func TestOverview_ShowsQueueAndCounts(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{Title: "Shop"}, "a", "b")
		s.awaitText("", ">2 dead</span>")
		code, view := s.get("")
		assert.Equal(t, http.StatusOK, code)
		for _, want := range []string{"Shop", `>orders <span class="chip">`, "open", "0 completed", "<dt>In flight here</dt><dd>0<", ">Ready<", ">2<span class=\"unseen\"> dead letters of"} {
			assert.Contains(t, view, want)
		}
		code, _ = s.get("?source=nobody")
		assert.Equal(t, http.StatusNotFound, code)
	})
}

// backlogOnly is a source that reports only the size of its backlog, as Pulsar does.
type backlogOnly struct{ *settlemem.Queue }

func (backlogOnly) Depth(context.Context, string) (settle.Depth, error) {
	return settle.Depth{Unsettled: new(1234)}, nil
}

// Queue a reports only its backlog, and queue b reports no depth. The overview must not show the
// unknown figures as 0.
func TestOverview_OmitsUnreportedDepths(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var broker settlemem.Broker
		var rt settle.Runtime
		rt.Handle(backlogOnly{broker.Queue("a")}, nil, settle.Options{})
		rt.Handle(struct{ settle.Source }{broker.Queue("b")}, nil, settle.Options{})
		w := httptest.NewRecorder()
		uitest.Local(settleui.New(&rt, settleui.Options{})).ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
		assert.Contains(t, w.Body.String(), "<dt>Backlog</dt><dd>1,234<")
		assert.Contains(t, w.Body.String(), "<dt>Oldest</dt><dd>–<")
		assert.Equal(t, 1, strings.Count(w.Body.String(), "<dt>Oldest"))
		assert.NotContains(t, w.Body.String(), "<dt>Ready")
	})
}

// The UI may be mounted with or without http.StripPrefix, and a proxy may change the path. Links
// and redirects must therefore consist of a query alone.
func TestLinks_WorkUnderAnyMountPath(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "a")
	mux := http.NewServeMux()
	mux.Handle("/plain", s.page)
	mux.Handle("/stripped/", http.StripPrefix("/stripped", s.page))
	server := httptest.NewServer(uitest.WithToken(mux))
	defer server.Close()
	for _, path := range []string{"/plain", "/stripped/", "/stripped/below/it"} {
		for _, query := range []string{"", dead(), dead("letter", "1")} {
			resp, err := server.Client().Get(server.URL + path + query)
			require.NoError(t, err)
			view, err := io.ReadAll(resp.Body)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			require.Equal(t, http.StatusOK, resp.StatusCode)
			links := regexp.MustCompile(`(?:href|src|action)="([^"]*)"`).FindAllStringSubmatch(string(view), -1)
			require.NotEmpty(t, links)
			for _, link := range links {
				assert.True(t, strings.HasPrefix(link[1], "?"), link[1])
			}
		}
		resp, err := server.Client().Do(newFormRequest(t, server.URL+path+dead(), "pause"))
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		assert.Equal(t, path, resp.Request.URL.Path, "the redirect must keep the mount path")
		assert.Equal(t, http.StatusOK, resp.StatusCode)
	}
}

func newFormRequest(t *testing.T, address, do string) *http.Request {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, address, strings.NewReader("do="+do))
	require.NoError(t, err)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	return r
}

func TestPauseAndResume(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{})
		assert.Contains(t, s.press(dead(), "pause"), ">Resume<")
		assert.Equal(t, settle.StatePaused, s.sub.Status().State)
		assert.Contains(t, s.press(dead(), "resume"), ">Pause<")
		require.Eventually(t, func() bool { return s.sub.Status().State == settle.StateOpen }, timeout, tick)
	})
}

// A cross-site request carries the user's credentials, so it must not change anything. Neither may
// a GET, HEAD or OPTIONS request. A same-origin POST is accepted.
func TestCrossSiteRequests_ChangeNothing(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "a")
		for name, headers := range map[string]http.Header{
			"another site":              {"Sec-Fetch-Site": {"cross-site"}},
			"a sibling of its domain":   {"Sec-Fetch-Site": {"same-site"}},
			"an old browser":            {"Origin": {"https://evil.example"}},
			"a page without an address": {"Origin": {"null"}},
		} {
			for _, do := range []string{"pause", "resume", "send back", "delete", "stop"} {
				r := post(dead(), do)
				r.Header.Del("Sec-Fetch-Site")
				for name := range headers {
					r.Header.Set(name, headers.Get(name))
				}
				assert.Equal(t, http.StatusForbidden, s.do(r).Code, "%s: %s", name, do)
			}
		}
		for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodOptions} {
			r := httptest.NewRequest(method, "/settle"+dead("do", "delete"), strings.NewReader("do=delete"))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			s.do(r)
		}
		assert.False(t, s.sub.Status().PauseRequested)
		assert.Equal(t, 1, s.Queue("orders.dead").Len())

		r := post(dead(), "pause")
		r.Header.Del("Sec-Fetch-Site") // as over plain HTTP
		r.Header.Set("Origin", "http://localhost")
		assert.Equal(t, http.StatusSeeOther, s.do(r).Code)
	})
}

func TestMayChange_RestrictsChangesPerRequest(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{MayChange: func(r *http.Request) bool { return r.Header.Get("Role") == "admin" }}, "a")
		for _, query := range []string{"", dead(), dead("letter", "1")} {
			code, view := s.get(query)
			assert.Equal(t, http.StatusOK, code)
			assert.NotContains(t, view, "<button")
		}
		assert.Equal(t, http.StatusForbidden, s.do(post(dead(), "delete")).Code)
		assert.Equal(t, 1, s.Queue("orders.dead").Len())
		admin := post(dead(), "delete")
		admin.Header.Set("Role", "admin")
		assert.Equal(t, http.StatusSeeOther, s.do(admin).Code)
		assert.Zero(t, s.Queue("orders.dead").Len())
	})
}

// Pages and assets have their content type and the security headers. Unknown assets, methods and
// actions are rejected.
func TestResponses_HaveContentTypeAndSecurityHeaders(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{})
		for query, kind := range map[string]string{"": "text/html", "?asset=style.css": "text/css", "?asset=script.js": "text/javascript", "?asset=icon.svg": "image/svg+xml"} {
			w := s.do(httptest.NewRequest(http.MethodGet, "/"+query, nil))
			assert.Equal(t, http.StatusOK, w.Code)
			assert.Contains(t, w.Header().Get("Content-Type"), kind)
			assert.Equal(t, "nosniff", w.Header().Get("X-Content-Type-Options"))
			policy := w.Header().Get("Content-Security-Policy")
			assert.Contains(t, policy, "default-src 'none'")
			assert.NotContains(t, policy, "unsafe")
			assert.NotContains(t, w.Body.String(), "style=")
		}
		for _, name := range []string{"frame.html", "../settleui.go", "absent"} {
			code, _ := s.get("?asset=" + name)
			assert.Equal(t, http.StatusNotFound, code, name)
		}
		w := s.do(httptest.NewRequest(http.MethodDelete, "/", nil))
		assert.Equal(t, http.StatusMethodNotAllowed, w.Code)
		assert.Equal(t, http.StatusBadRequest, s.do(post(dead(), "dance")).Code)
	})
}
