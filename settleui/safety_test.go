package settleui_test

import (
	"context"
	"html"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

// idle returns the UI of a runtime that has one subscription and is never started.
func idle(t *testing.T, source settle.Source, deadLetter string, o settleui.Options) *service {
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(source, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{DeadLetter: deadLetter})
	return &service{t: t, page: settleui.New(rt, o)}
}

func TestDeadLetters_LiveQueueIsNotDeleted(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var broker settlemem.Broker
		refunds := broker.Queue("refunds")
		require.NoError(t, refunds.Publish(t.Context(), settle.Message{Body: []byte("pending")}))

		s := idle(t, broker.Queue("orders"), "refunds", settleui.Options{})
		view := s.finish(dead(), "delete")
		assert.Contains(t, view, "is a live queue")
		assert.NotContains(t, view, "<button")
		assert.Equal(t, 1, refunds.Len())

		s = idle(t, broker.Queue("orders"), "refunds", settleui.Options{AllowLive: true})
		assert.Contains(t, s.finish(dead(), "delete"), "1 dead letter deleted")
	})
}

// previewOnlySource is a source that fails the test if whole bodies are requested.
type previewOnlySource struct {
	*settlemem.Queue
	t *testing.T
}

func (p previewOnlySource) DeadLetters(name string) deadletter.Queue {
	return previewOnlyLetters{p.Queue.DeadLetters(name), p.t}
}

type previewOnlyLetters struct {
	deadletter.Queue
	t *testing.T
}

func (p previewOnlyLetters) Walk(ctx context.Context, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
	assert.Positive(p.t, query.Preview)
	return p.Queue.Walk(ctx, query, visit)
}

func TestDeadLetters_ListAsksOnlyForPreviews(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var broker settlemem.Broker
		require.NoError(t, broker.Queue("orders.dead").Publish(t.Context(), settle.Message{Body: []byte(strings.Repeat("é", 1<<20))}))
		s := idle(t, previewOnlySource{broker.Queue("orders"), t}, "orders.dead", settleui.Options{})
		s.awaitText(dead(), "ééé…")
		assert.Contains(t, s.finish(deadOf(""), "delete"), "1 dead letter deleted")
	})
}

func TestDeadLetter_PageIsBounded(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{})
		large := strings.Repeat("x", 4*display.Limit)
		wide := strings.Repeat("[", 40) + strings.Repeat("1,", 100_000) + "1" + strings.Repeat("]", 40)
		require.NoError(t, s.Queue("orders.dead").Publish(t.Context(), settle.Message{
			ID: large, Body: []byte(wide), Headers: settle.Headers{"a": large, settle.HeaderDeadCause: large},
		}))
		for _, query := range []string{dead(), dead("letter", "1")} {
			code, view := s.get(query)
			assert.Equal(t, http.StatusOK, code)
			assert.Less(t, len(view), 2*display.Limit)
		}
	})
}

func TestPost_BehindProxyThatDropsThePort(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		const origin = "http://admin.example:8080"
		pause := func(trusted ...string) *httptest.ResponseRecorder {
			s := serve(t, settleui.Options{TrustedOrigins: trusted, Allow: func(*http.Request) bool { return true }})
			r := post(dead(), "pause")
			r.Header.Del("Sec-Fetch-Site") // as over plain HTTP
			r.Header.Set("Origin", origin)
			r.Host = "admin.example"
			w := httptest.NewRecorder()
			s.page.ServeHTTP(w, r)
			return w
		}
		w := pause()
		assert.Equal(t, http.StatusForbidden, w.Code)
		for _, want := range []string{`Origin "` + origin + `" does not match Host "admin.example"`, "including the port", "TrustedOrigins"} {
			assert.Contains(t, html.UnescapeString(w.Body.String()), want)
		}
		assert.Equal(t, http.StatusSeeOther, pause(origin).Code)
		assert.Panics(t, func() { settleui.New(new(settle.Runtime), settleui.Options{TrustedOrigins: []string{"admin.example"}}) })
	})
}

func TestQueues_ShowsPercentiles(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "a")
	s.awaitText("", ">1 dead</span>")
	_, view := s.get("")
	assert.Regexp(t, `>p50 <?[\d.]+ m?s<`, html.UnescapeString(view))
	assert.Contains(t, view, "<h1>Queues</h1>")
	assert.NotContains(t, view, "under")
}
