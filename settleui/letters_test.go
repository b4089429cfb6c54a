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
	"github.com/settlemq/settle/internal/ops/reason"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

// Causes that differ only in an order number form one group. Different status codes do not.
func TestDeadLetters_AreGroupedByCause(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "order 48151: no stock", "order 48152: no stock", "the endpoint refuses it: 404", "the endpoint refuses it: 422", "same", "same")
		_, view := s.get(dead())
		for _, want := range []string{
			`<span class="count">2</span> order …: no stock`, `<span class="count">2</span> same`,
			`<span class="count">1</span> the endpoint refuses it: 404`, `<span class="count">1</span> the endpoint refuses it: 422`,
			"Redrive all 6",
		} {
			assert.Contains(t, view, want)
		}
		assert.Less(t, strings.Index(view, "same"), strings.Index(view, "no stock"), "the newest dead letters must come first")
	})
}

func TestRedrive_ByCauseByIDOrAll(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "order 48151: no stock", "order 48152: no stock", "no stock", "b", "c")
		close(s.healthy)
		left := func() (ids []string) {
			for _, m := range s.Queue("orders.dead").Messages() {
				ids = append(ids, m.ID)
			}
			return ids
		}
		assert.Contains(t, s.finish(deadOf("no stock"), "send back"), "1 dead letter redriven")
		assert.Equal(t, []string{"m0", "m1", "m3", "m4"}, left(), "a cause must match in full, not as a substring")
		assert.Contains(t, s.finish(deadOf("order …: no stock"), "send back"), "2 dead letters redriven")
		assert.Equal(t, []string{"m3", "m4"}, left())

		assert.Contains(t, s.finish(dead("letter", "4"), "send back"), "1 dead letter redriven")
		assert.Equal(t, []string{"m4"}, left())
		code, view := s.get(dead("letter", "4"))
		assert.Equal(t, http.StatusNotFound, code)
		assert.Contains(t, view, "no longer a dead letter")

		assert.Contains(t, s.finish(dead(), "send back"), "No dead letters")
		s.awaitText("", "5 completed")
	})
}

func TestDelete_ByCause(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "a", "a", "b")
		assert.Contains(t, s.finish(deadOf("a"), "delete"), "2 dead letters deleted")
		assert.Equal(t, 1, s.Queue("orders.dead").Len())
		assert.Zero(t, s.Queue("orders").Len())
	})
}

// Publishing fails for two of three dead letters. Those two stay, and the page shows the error.
func TestRedrive_KeepsAndReportsFailures(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "a", "a", "b")
		s.FailPublish = func(_ string, m settle.Message) error {
			if string(m.Body) == "a" {
				return errors.New("it is <too> large")
			}
			return nil
		}
		close(s.healthy)
		view := s.finish(dead(), "send back")
		assert.Contains(t, view, "1 dead letter redriven")
		assert.Contains(t, view, "2 dead letters could not be redriven:")
		assert.Contains(t, view, "it is &lt;too&gt; large (2 times)")
		assert.Equal(t, 2, s.Queue("orders.dead").Len())
	})
}

// A redrive of three dead letters blocks on the second. Meanwhile the page shows its progress and
// rejects another operation. After Stop, the third dead letter is not redriven.
func TestProgress_ShowsAndStopsRunningOperation(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "a", "a", "a")
		reached := make(chan struct{})
		proceed := make(chan struct{})
		s.FailPublish = func(_ string, m settle.Message) error {
			if m.ID == "m1" {
				close(reached)
				<-proceed
			}
			return nil
		}
		close(s.healthy)
		s.press(dead(), "send back")
		<-reached
		_, view := s.get(dead("work", ""))
		assert.Contains(t, view, "1 dead letter redriven so far")
		assert.Equal(t, http.StatusConflict, s.do(post(dead(), "delete")).Code)
		assert.Contains(t, s.press(dead(), "stop"), "In progress", "the operation runs until the blocked publish returns")
		close(proceed)
		require.Eventually(t, func() bool {
			code, _ := s.get(dead("work", ""))
			return code == http.StatusSeeOther
		}, timeout, tick)
		_, view = s.get(dead())
		assert.Contains(t, view, "2 dead letters redriven")
		assert.Contains(t, view, "Stopped before completion")
		assert.Equal(t, 1, s.Queue("orders.dead").Len())
	})
}

const markup = `<script>alert(1)</script><img src=x onerror=alert(2)>"'` + "`{{.}}"

func TestDeadLetter_PageShowsAllMessageFields(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "a")
		require.NoError(t, s.Queue("orders.dead").Publish(t.Context(), settle.Message{
			ID: "id-1", Key: "ann", Type: "order.created", CorrelationID: "request-9", ContentType: "text/plain", Priority: 7, Headers: settle.Headers{"tenant": "eu"}, Body: []byte("the body"),
		}))
		_, view := s.get(dead("letter", "2"))
		for _, text := range []string{"id-1", "ann", "order.created", "request-9", "text/plain", "7", "tenant", "eu", "the body"} {
			assert.Contains(t, view, text)
		}
	})
}

// HTML in a body, header, key, ID or cause is escaped. The raw body is served only as a download.
func TestDeadLetters_MarkupIsEscaped(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := serve(t, settleui.Options{}, "a")
		require.NoError(t, s.Queue("orders.dead").Publish(t.Context(), settle.Message{
			ID: markup, Key: markup, Body: []byte(markup),
			Headers: settle.Headers{markup: markup, settle.HeaderDeadCause: markup, settle.HeaderDeadSource: markup},
		}))
		for _, query := range []string{dead(), dead("letter", "2"), deadOf(markup)} {
			code, view := s.get(query)
			assert.Equal(t, http.StatusOK, code)
			assert.Contains(t, view, "&lt;script&gt;alert(1)")
			assert.NotRegexp(t, regexp.MustCompile(`<script>|<img`), view)
		}
		w := s.do(httptest.NewRequest(http.MethodGet, "/"+dead("letter", "2", "body", ""), nil))
		assert.Equal(t, markup, w.Body.String())
		assert.Equal(t, "application/octet-stream", w.Header().Get("Content-Type"))
		assert.Contains(t, w.Header().Get("Content-Disposition"), "attachment")
	})
}

func TestDeadLetters_ArePaginated(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		const total = 1203
		s := serve(t, settleui.Options{})
		for i := range total {
			cause := []string{"even", "odd"}[i%2]
			require.NoError(t, s.Queue("orders.dead").Publish(t.Context(), settle.Message{
				ID: fmt.Sprint("m", i), Headers: settle.Headers{settle.HeaderDeadCause: cause},
			}))
		}
		olderLink := regexp.MustCompile(`<a href="([^"]*)">Older`)
		for query, want := range map[string][]string{
			dead():        {"500 dead letters of 1,203", "500 dead letters of 1,203", "203 dead letters of 1,203"},
			deadOf("odd"): {"500 dead letters. ", "101 dead letters. "},
		} {
			for i, text := range want {
				_, view := s.get(query)
				assert.Contains(t, view, text)
				next := olderLink.FindStringSubmatch(view)
				if i == len(want)-1 {
					assert.Nil(t, next)
					break
				}
				require.NotNil(t, next)
				query = html.UnescapeString(next[1])
			}
		}
		assert.Contains(t, s.finish(deadOf("odd"), "delete"), "601 dead letters deleted")
	})
}

// unresponsiveSource is a source whose dead-letter reads block until their context ends.
type unresponsiveSource struct{ *settlemem.Queue }

func (s unresponsiveSource) DeadLetters(name string) deadletter.Queue {
	return unresponsiveLetters{s.Queue.DeadLetters(name)}
}

type unresponsiveLetters struct{ deadletter.Queue }

func (unresponsiveLetters) Walk(ctx context.Context, _ deadletter.Query, _ func(*deadletter.Letter) deadletter.Action) error {
	<-ctx.Done()
	return ctx.Err()
}

func TestDeadLetters_PagesTimeOutIfBrokerHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var broker settlemem.Broker
		rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
		rt.Handle(unresponsiveSource{broker.Queue("orders")}, func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{DeadLetter: "orders.dead"})
		s := &service{t: t, page: settleui.New(rt, settleui.Options{})}
		for _, query := range []string{dead(), deadOf("a"), dead("letter", "1")} {
			code, _ := s.get(query)
			assert.Equal(t, http.StatusBadGateway, code, query)
		}
	})
}

// deadOf returns the address of the dead letters in the row of By cause that has this text.
func deadOf(text string) string { return dead("cause", reason.RowID(text)) }
