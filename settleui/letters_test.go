package settleui_test

import (
	"context"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

func TestLettersStandByTheirReason(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "order 48151: no stock", "order 48152: no stock", "the endpoint refuses it: 404", "the endpoint refuses it: 422", "same", "same")
	_, view := s.get(dead())
	for _, want := range []string{
		`<span class="count">2</span> order …: no stock`, `<span class="count">2</span> same`,
		`<span class="count">1</span> the endpoint refuses it: 404`, `<span class="count">1</span> the endpoint refuses it: 422`,
		"Redrive all 6",
	} {
		assert.Contains(t, view, want)
	}
	assert.Less(t, strings.Index(view, "same"), strings.Index(view, "no stock"), "the last to die come first")
}

func TestLettersAreSentBack(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "order 48151: no stock", "order 48152: no stock", "no stock", "b", "c")
	close(s.ill)
	left := func() (ids []string) {
		for _, m := range s.Queue("orders.dead").Messages() {
			ids = append(ids, m.ID)
		}
		return ids
	}
	assert.Contains(t, s.finish(dead("reason", "no stock"), "send back"), "1 dead letter redriven")
	assert.Equal(t, []string{"m0", "m1", "m3", "m4"}, left(), "a reason is no part of another")
	assert.Contains(t, s.finish(dead("reason", "order …: no stock"), "send back"), "2 dead letters redriven")
	assert.Equal(t, []string{"m3", "m4"}, left())

	assert.Contains(t, s.finish(dead("letter", "4"), "send back"), "1 dead letter redriven")
	assert.Equal(t, []string{"m4"}, left())
	code, view := s.get(dead("letter", "4"))
	assert.Equal(t, http.StatusNotFound, code)
	assert.Contains(t, view, "no longer a dead letter")

	assert.Contains(t, s.finish(dead(), "send back"), "No dead letters")
	s.shows("", "5 completed")
}

func TestLettersAreDeleted(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "a", "a", "b")
	assert.Contains(t, s.finish(dead("reason", "a"), "delete"), "2 dead letters deleted")
	assert.Equal(t, 1, s.Queue("orders.dead").Len())
	assert.Zero(t, s.Queue("orders").Len())
}

// What cannot be sent stays, and the page says why.
func TestLettersThatStay(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "a", "a", "b")
	s.FailPublish = func(_ string, m settle.Message) error {
		if string(m.Body) == "a" {
			return errors.New("it is <too> large")
		}
		return nil
	}
	close(s.ill)
	view := s.finish(dead(), "send back")
	assert.Contains(t, view, "1 dead letter redriven")
	assert.Contains(t, view, "2 dead letters could not be redriven:")
	assert.Contains(t, view, "it is &lt;too&gt; large (2 times)")
	assert.Equal(t, 2, s.Queue("orders.dead").Len())
}

// Long work goes on by itself: the page shows how far it is, and stops it.
func TestProgress(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "a", "a", "a")
	reached := make(chan struct{})
	goOn := make(chan struct{})
	s.FailPublish = func(_ string, m settle.Message) error {
		if m.ID == "m1" {
			close(reached)
			<-goOn
		}
		return nil
	}
	close(s.ill)
	s.press(dead(), "send back")
	<-reached
	_, view := s.get(dead("work", ""))
	assert.Contains(t, view, "1 dead letter redriven so far")
	assert.Equal(t, http.StatusConflict, s.do(post(dead(), "delete")).Code)
	assert.Contains(t, s.press(dead(), "stop"), "In progress", "it ends as soon as it can")
	close(goOn)
	require.Eventually(t, func() bool {
		code, _ := s.get(dead("work", ""))
		return code == http.StatusSeeOther
	}, timeout, tick)
	_, view = s.get(dead())
	assert.Contains(t, view, "2 dead letters redriven")
	assert.Contains(t, view, "Stopped before completion")
	assert.Equal(t, 1, s.Queue("orders.dead").Len())
}

const markup = `<script>alert(1)</script><img src=x onerror=alert(2)>"'` + "`{{.}}"

// Who decides about a letter sees what kind of message it is, and what it belongs to.
func TestALetterIsShownWithAllItHas(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "a")
	require.NoError(t, s.Queue("orders.dead").Publish(t.Context(), settle.Message{
		ID: "id-1", Key: "ann", Type: "order.created", CorrelationID: "request-9", ContentType: "text/plain", Priority: 7, Headers: settle.Headers{"tenant": "eu"}, Body: []byte("the body"),
	}))
	_, view := s.get(dead("letter", "2"))
	for _, text := range []string{"id-1", "ann", "order.created", "request-9", "text/plain", "7", "tenant", "eu", "the body"} {
		assert.Contains(t, view, text)
	}
}

// Nothing that comes with a message is interpreted: not in a body, a header, a key, an ID or a cause.
func TestMarkupIsText(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "a")
	require.NoError(t, s.Queue("orders.dead").Publish(t.Context(), settle.Message{
		ID: markup, Key: markup, Body: []byte(markup),
		Headers: settle.Headers{markup: markup, settle.HeaderDeadCause: markup, settle.HeaderDeadSource: markup},
	}))
	for _, query := range []string{dead(), dead("letter", "2"), dead("reason", markup)} {
		code, view := s.get(query)
		assert.Equal(t, http.StatusOK, code)
		assert.Contains(t, view, "&lt;script&gt;alert(1)")
		assert.NotRegexp(t, regexp.MustCompile(`<script>|<img`), view)
	}
	w := s.do(httptest.NewRequest(http.MethodGet, "/"+dead("letter", "2", "body", ""), nil))
	assert.Equal(t, markup, w.Body.String())
	assert.Equal(t, "application/octet-stream", w.Header().Get("Content-Type"))
	assert.Contains(t, w.Header().Get("Content-Disposition"), "attachment")
}

func TestManyLettersComeInPages(t *testing.T) {
	t.Parallel()
	const total = 1203
	s := serve(t, settleui.Options{})
	for i := range total {
		cause := []string{"even", "odd"}[i%2]
		require.NoError(t, s.Queue("orders.dead").Publish(t.Context(), settle.Message{
			ID: fmt.Sprint("m", i), Headers: settle.Headers{settle.HeaderDeadCause: cause},
		}))
	}
	further := regexp.MustCompile(`<a href="([^"]*)">Older`)
	for query, want := range map[string][]string{
		dead():                {"500 dead letters of 1,203", "500 dead letters of 1,203", "203 dead letters of 1,203"},
		dead("reason", "odd"): {"500 dead letters. ", "101 dead letters. "},
	} {
		for i, text := range want {
			_, view := s.get(query)
			assert.Contains(t, view, text)
			next := further.FindStringSubmatch(view)
			if i == len(want)-1 {
				assert.Nil(t, next)
				break
			}
			require.NotNil(t, next)
			query = html.UnescapeString(next[1])
		}
	}
	assert.Contains(t, s.finish(dead("reason", "odd"), "delete"), "601 dead letters deleted")
}

// slow is a source whose server does not answer a look at its dead letters.
type slow struct{ *settlemem.Queue }

func (s slow) DeadLetters(name string) deadletter.Queue { return silent{s.Queue.DeadLetters(name)} }

type silent struct{ deadletter.Queue }

func (silent) Walk(ctx context.Context, _ deadletter.Query, _ func(*deadletter.Letter) deadletter.Action) error {
	<-ctx.Done()
	return ctx.Err()
}

// No view waits for ever for a server.
func TestAViewEndsWithoutAnAnswer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var broker settlemem.Broker
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		rt.Handle(slow{broker.Queue("orders")}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{DeadLetter: "orders.dead"})
		s := &service{t: t, page: settleui.New(rt, settleui.Options{})}
		for _, query := range []string{dead(), dead("reason", "a"), dead("letter", "1")} {
			code, _ := s.get(query)
			assert.Equal(t, http.StatusBadGateway, code, query)
		}
	})
}
