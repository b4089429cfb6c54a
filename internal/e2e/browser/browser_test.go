//go:build !basic

// Package browser tests settleui in a real browser, and takes the screenshots for the manual.
package browser

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/remote"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

var timeout = services.Patience(time.Minute)

// markup is a message body whose scripts would change the page's title if the UI failed to escape
// them.
const markup = `{"name":"<script>document.title='run'</script><img src=x onerror=\"document.title='run'\">"}`

// shop is a service with a web UI. It dead-letters every message until fixed is closed.
type shop struct {
	settlemem.Broker
	ui    http.Handler
	url   string
	sub   *settle.Subscription
	fixed chan struct{}
}

// serveSignedIn serves ui as if the browser had opened its link.
func serveSignedIn(ui http.Handler) *httptest.Server { return httptest.NewServer(uitest.WithToken(ui)) }

func open(t *testing.T) *shop {
	t.Helper()
	s := &shop{fixed: make(chan struct{})}
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	orders := s.Queue("orders")
	s.sub = rt.Handle(orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		select {
		case <-s.fixed:
			return settle.Ack()
		default:
			return settle.DeadLetter(errors.New("no stock for order " + d.ID))
		}
	}, settle.Options{DeadLetter: "orders.dead"})
	s.ui = settleui.New(rt, settleui.Options{Title: "Shop"})
	server := serveSignedIn(http.StripPrefix("/admin", s.ui))
	t.Cleanup(server.Close)
	s.url = server.URL + "/admin/settle"
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		assert.NoError(t, <-done)
	})
	for i := range 12 {
		require.NoError(t, orders.Publish(t.Context(), settle.Message{ID: fmt.Sprint(48150 + i), Body: []byte(markup)}))
	}
	require.NoError(t, orders.WaitEmpty(t.Context()))
	return s
}

// tab is a browser tab. Any error or warning in its console fails the test.
type tab struct {
	context.Context
	t *testing.T

	consoleErrors []string // read only after the tab is closed
	missing       bool     // the test expects a status such as 404, which the console logs as an error
}

func newTab(t *testing.T) *tab {
	t.Helper()
	browser, closeBrowser := remote.NewAllocator(t.Context(), services.URL(t, services.Chromium))
	t.Cleanup(closeBrowser)
	ctx, closeTab := chromedp.NewContext(browser)
	tab := &tab{Context: ctx, t: t}
	messages := chromedp.Console(ctx)
	read := make(chan struct{})
	go func() {
		defer close(read)
		for m, err := range messages {
			if err != nil {
				return
			}
			if m.Type == "error" || m.Type == "warning" || m.Type == chromedp.ConsoleException {
				tab.consoleErrors = append(tab.consoleErrors, m.Text+" "+m.URL)
			}
		}
	}()
	t.Cleanup(func() {
		closeTab()
		<-read
		if !tab.missing {
			assert.Empty(t, tab.consoleErrors, "the browser console has errors or warnings")
		}
	})
	return tab
}

// do runs actions in order. Each waits for its element.
func (tab *tab) do(actions ...chromedp.Action[chromedp.Void]) {
	tab.t.Helper()
	ctx, cancel := context.WithTimeout(tab, timeout)
	defer cancel()
	require.NoError(tab.t, chromedp.Do(ctx, actions...))
}

// evaluate runs an action and returns its result.
func evaluate[T any](tab *tab, action chromedp.Action[T]) T {
	tab.t.Helper()
	ctx, cancel := context.WithTimeout(tab, timeout)
	defer cancel()
	answer, err := chromedp.Run(ctx, action)
	require.NoError(tab.t, err)
	return answer
}

// awaitText waits until an element contains text. The browser may navigate in the meantime.
func (tab *tab) awaitText(selector, text string) {
	tab.t.Helper()
	var last string
	require.Eventually(tab.t, func() bool {
		last, _ = chromedp.Run(tab, chromedp.Evaluate[string](fmt.Sprintf(`document.querySelector(%q)?.textContent.replace(/\s+/g, " ") ?? ""`, selector)))
		return strings.Contains(last, text)
	}, timeout, 20*time.Millisecond, "%s never contained %q", selector, text)
}

func press(value string) chromedp.Action[chromedp.Void] {
	return chromedp.Click(`main > .heading button[value="` + value + `"], .card button[value="` + value + `"]`)
}

func TestSubscription_PausesAndResumes(t *testing.T) {
	tab := newTab(t)
	s := open(t)
	tab.do(chromedp.Navigate(s.url))
	tab.awaitText("h3", "orders")
	tab.do(press("pause"))
	tab.awaitText(".state", "paused")
	assert.Equal(t, settle.StatePaused, s.sub.Status().State)
	s.sub.Resume()
	tab.awaitText(".state", "open") // the page refreshes automatically
	tab.do(press("pause"))
	tab.awaitText(".state", "paused")
	tab.do(press("resume"))
	require.Eventually(t, func() bool { return s.sub.Status().State == settle.StateOpen }, timeout, time.Millisecond)
}

func TestDeadLetters_RedriveAndDelete(t *testing.T) {
	tab := newTab(t)
	s := open(t)
	close(s.fixed)
	tab.do(chromedp.Navigate(s.url), chromedp.Click(".figures a"))
	tab.awaitText(".reason h2", "12 no stock for order …")
	tab.do(chromedp.Click("td a"))
	tab.awaitText("h1", "Dead letter 48161")
	assert.Contains(t, evaluate(tab, chromedp.TextContent("pre")), `"name": "<script>document.title='run'</script>`, "markup must be escaped")
	assert.Equal(t, "Dead letter · Shop", evaluate(tab, chromedp.Title()))
	tab.do(chromedp.Click(".confirm summary"), press("send back"))
	tab.awaitText(".report", "1 dead letter redriven")
	tab.awaitText(".reason h2", "11 no stock")
	tab.do(chromedp.Click(".back a"))
	tab.awaitText(".key.handled", "1 completed")

	tab.do(chromedp.Click(".figures a"), chromedp.Click(".reason button.danger"))
	tab.awaitText("h1", "Delete 11 dead letters?")
	tab.do(press("delete"))
	tab.awaitText(".report", "11 dead letters deleted")
	assert.Zero(t, s.Queue("orders.dead").Len())
}

// A redrive is blocked in its first publish. The UI must show its progress, and return to the dead
// letters when it has finished.
func TestRedrive_ShowsProgress(t *testing.T) {
	tab := newTab(t)
	s := open(t)
	unblock := make(chan struct{})
	s.FailPublish = func(string, settle.Message) error {
		<-unblock
		return nil
	}
	close(s.fixed)
	tab.do(chromedp.Navigate(s.url+s.views()["letters"]), chromedp.Click(`button[name="ask"]`))
	tab.awaitText("h1", "Redrive 12 dead letters?")
	tab.do(press("send back"))
	tab.awaitText("h1", "In progress")
	tab.awaitText(".report", "0 dead letters redriven so far")
	tab.checkAccessibility()
	close(unblock)
	tab.awaitText("h1", "Dead letters")
	tab.awaitText(".report", "12 dead letters redriven")
}

// views returns the query string of each kind of page.
func (s *shop) views() map[string]string {
	source := "?source=" + strings.ReplaceAll(s.sub.Source().Name(), " ", "+")
	return map[string]string{"registrations": "", "letters": source, "letter": source + "&letter=1", "nothing": "?source=absent"}
}

// violation is an axe-core accessibility rule and the elements that violate it.
type violation struct {
	ID    string `json:"id"`
	Help  string `json:"help"`
	Nodes []struct {
		HTML string `json:"html"`
		Why  string `json:"failureSummary"`
	} `json:"nodes"`
}

// checkAccessibility runs axe-core on the page, and fails the test for each violation.
func (tab *tab) checkAccessibility() {
	tab.t.Helper()
	script, err := os.ReadFile(services.Axe(tab.t))
	require.NoError(tab.t, err)
	evaluate(tab, chromedp.Evaluate[int](string(script)+`;0`))
	for _, rule := range evaluate(tab, chromedp.Evaluate[[]violation](`axe.run().then(r => r.violations)`, chromedp.EvalAwaitPromise)) {
		nodes, _ := json.MarshalIndent(rule.Nodes, "", " ")
		tab.t.Errorf("%s: %s\n%s", rule.ID, rule.Help, nodes)
	}
}

// Each view must pass axe-core in the light and the dark scheme, and fit a narrow screen without
// horizontal scrolling.
func TestViews_PassAxeAndFitNarrowScreens(t *testing.T) {
	s := open(t)
	for name, query := range s.views() {
		for _, scheme := range []string{"light", "dark"} {
			for _, width := range []int64{360, 1200} {
				if !services.All() && (scheme == "light") != (width == 360) {
					continue // each view still gets both schemes and both widths
				}
				t.Run(fmt.Sprint(name, " ", scheme, " ", width), func(t *testing.T) {
					tab := newTab(t)
					tab.missing = name == "nothing"
					tab.emulate(scheme, width)
					tab.do(chromedp.Navigate(s.url + query))
					assert.LessOrEqual(t, evaluate(tab, chromedp.Evaluate[int64](`document.documentElement.scrollWidth`)), width)
					tab.checkAccessibility()
				})
			}
		}
	}
}

func TestPause_WorksWithoutJavaScript(t *testing.T) {
	tab := newTab(t)
	s := open(t)
	_, err := chromedp.Call(tab, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: true})
	require.NoError(t, err)
	tab.do(chromedp.Navigate(s.url), press("pause"))
	require.Eventually(t, func() bool { return s.sub.Status().State == settle.StatePaused }, timeout, time.Millisecond)
	tab.do(chromedp.WaitVisible(`button[value="resume"]`))
}
