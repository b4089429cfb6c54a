// Package browser tries the page of settleui in a real browser, and takes the pictures of it in the docs.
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
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
)

var timeout = services.Patience(time.Minute)

// markup would be seen in the title, were it run.
const markup = `{"name":"<script>document.title='run'</script><img src=x onerror=\"document.title='run'\">"}`

// shop is a service whose messages die until it is mended, and its page.
type shop struct {
	settlemem.Broker
	url    string
	sub    *settle.Subscription
	mended chan struct{}
}

func open(t *testing.T) *shop {
	t.Helper()
	s := &shop{mended: make(chan struct{})}
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	orders := s.Queue("orders")
	s.sub = rt.Handle(orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		select {
		case <-s.mended:
			return settle.Ack()
		default:
			return settle.DeadLetter(errors.New("no stock for order " + d.ID))
		}
	}, settle.Options{DeadLetter: "orders.dead"})
	server := httptest.NewServer(http.StripPrefix("/admin", settleui.New(rt, settleui.Options{Title: "Shop"})))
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

// tab is a tab of the browser. What its console has to complain about fails the test.
type tab struct {
	context.Context
	t *testing.T

	complaints []string // of its console; to read once the tab is closed
	missing    bool     // the page is a 404, of which the console tells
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
				tab.complaints = append(tab.complaints, m.Text+" "+m.URL)
			}
		}
	}()
	t.Cleanup(func() {
		closeTab()
		<-read
		if !tab.missing {
			assert.Empty(t, tab.complaints, "the console complains")
		}
	})
	return tab
}

// do runs actions; each waits until it can be done.
func (tab *tab) do(actions ...chromedp.Action[chromedp.Void]) {
	tab.t.Helper()
	ctx, cancel := context.WithTimeout(tab, timeout)
	defer cancel()
	require.NoError(tab.t, chromedp.Do(ctx, actions...))
}

// ask runs an action that answers.
func ask[T any](tab *tab, action chromedp.Action[T]) T {
	tab.t.Helper()
	ctx, cancel := context.WithTimeout(tab, timeout)
	defer cancel()
	answer, err := chromedp.Run(ctx, action)
	require.NoError(tab.t, err)
	return answer
}

// reads waits until an element has a text, on whatever page the browser comes to.
func (tab *tab) reads(selector, text string) {
	tab.t.Helper()
	var last string
	require.Eventually(tab.t, func() bool {
		last, _ = chromedp.Run(tab, chromedp.Evaluate[string](fmt.Sprintf(`document.querySelector(%q)?.textContent.replace(/\s+/g, " ") ?? ""`, selector)))
		return strings.Contains(last, text)
	}, timeout, 20*time.Millisecond, "%s has to read %q", selector, text)
}

func press(value string) chromedp.Action[chromedp.Void] {
	return chromedp.Click(`main > .heading button[value="` + value + `"], .card button[value="` + value + `"]`)
}

func TestPauseAndResume(t *testing.T) {
	tab := newTab(t)
	s := open(t)
	tab.do(chromedp.Navigate(s.url))
	tab.reads("h3", "orders")
	tab.do(press("pause"))
	tab.reads(".state", "paused")
	assert.Equal(t, settle.StatePaused, s.sub.Status().State)
	s.sub.Resume()
	tab.reads(".state", "open") // the page renews itself
	tab.do(press("pause"))
	tab.reads(".state", "paused")
	tab.do(press("resume"))
	require.Eventually(t, func() bool { return s.sub.Status().State == settle.StateOpen }, timeout, time.Millisecond)
}

func TestADeadLetterIsSentBackAndDelivered(t *testing.T) {
	tab := newTab(t)
	s := open(t)
	close(s.mended)
	tab.do(chromedp.Navigate(s.url), chromedp.Click(".figures a"))
	tab.reads(".reason h2", "12 no stock for order …")
	tab.do(chromedp.Click("td a"))
	tab.reads("h1", "Dead letter 48161")
	assert.Contains(t, ask(tab, chromedp.TextContent("pre")), `"name": "<script>document.title='run'</script>`, "markup is text")
	assert.Equal(t, "Dead letter · Shop", ask(tab, chromedp.Title()))
	tab.do(press("send back"))
	tab.reads(".report", "1 dead letter redriven")
	tab.reads(".reason h2", "11 no stock")
	tab.do(chromedp.Click(".back a"))
	tab.reads(".key.handled", "1 completed")

	tab.do(chromedp.Click(".figures a"), chromedp.Click(".reason button.danger"))
	tab.reads("h1", "Delete 11 dead letters?")
	tab.do(press("delete"))
	tab.reads(".report", "11 dead letters deleted")
	assert.Zero(t, s.Queue("orders.dead").Len())
}

// Work that takes long shows how far it is, and its page leads to the letters once it has ended.
func TestProgress(t *testing.T) {
	tab := newTab(t)
	s := open(t)
	goOn := make(chan struct{})
	s.FailPublish = func(string, settle.Message) error {
		<-goOn
		return nil
	}
	close(s.mended)
	tab.do(chromedp.Navigate(s.url+s.views()["letters"]), chromedp.Click(`button[name="ask"]`))
	tab.reads("h1", "Redrive 12 dead letters?")
	tab.do(press("send back"))
	tab.reads("h1", "In progress")
	tab.reads(".report", "0 dead letters redriven so far")
	tab.axe()
	close(goOn)
	tab.reads("h1", "Dead letters")
	tab.reads(".report", "12 dead letters redriven")
}

// views are all there are, by their query.
func (s *shop) views() map[string]string {
	source := "?source=" + strings.ReplaceAll(s.sub.Source().Name(), " ", "+")
	return map[string]string{"registrations": "", "letters": source, "letter": source + "&letter=1", "nothing": "?source=absent"}
}

// broken is a rule of axe and where it is broken.
type broken struct {
	ID    string `json:"id"`
	Help  string `json:"help"`
	Nodes []struct {
		HTML string `json:"html"`
		Why  string `json:"failureSummary"`
	} `json:"nodes"`
}

// axe fails the test for each rule of axe that the page breaks.
func (tab *tab) axe() {
	tab.t.Helper()
	script, err := os.ReadFile(services.Axe(tab.t))
	require.NoError(tab.t, err)
	ask(tab, chromedp.Evaluate[int](string(script)+`;0`))
	for _, rule := range ask(tab, chromedp.Evaluate[[]broken](`axe.run().then(r => r.violations)`, chromedp.EvalAwaitPromise)) {
		nodes, _ := json.MarshalIndent(rule.Nodes, "", " ")
		tab.t.Errorf("%s: %s\n%s", rule.ID, rule.Help, nodes)
	}
}

// None of axe's rules may be broken, by day and by night; and a narrow screen needs no scrolling to the side.
func TestEverybodyCanUseIt(t *testing.T) {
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
					assert.LessOrEqual(t, ask(tab, chromedp.Evaluate[int64](`document.documentElement.scrollWidth`)), width)
					tab.axe()
				})
			}
		}
	}
}

func TestWithoutJavaScript(t *testing.T) {
	tab := newTab(t)
	s := open(t)
	_, err := chromedp.Call(tab, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: true})
	require.NoError(t, err)
	tab.do(chromedp.Navigate(s.url), press("pause"))
	require.Eventually(t, func() bool { return s.sub.Status().State == settle.StatePaused }, timeout, time.Millisecond)
	tab.do(chromedp.WaitVisible(`button[value="resume"]`))
}
