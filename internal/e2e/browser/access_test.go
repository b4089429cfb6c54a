//go:build !basic

package browser

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/uitoken"
	"github.com/settlemq/settle/settleui"
)

// behindProxy returns the address of page on a reverse proxy, which adds no forwarding header.
func behindProxy(t *testing.T, page string) string {
	u, err := url.Parse(page)
	require.NoError(t, err)
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: u.Scheme, Host: u.Host}) }})
	t.Cleanup(proxy.Close)
	return proxy.URL + u.RequestURI()
}

func TestAccess_DefaultNeedsTheTokenOfTheLink(t *testing.T) {
	tab := newTab(t)
	tab.missing = true
	s := open(t)
	server := httptest.NewServer(s.ui)
	t.Cleanup(server.Close)
	letter := server.URL + "/" + s.views()["letter"]

	tab.do(chromedp.Navigate(behindProxy(t, letter)))
	text := evaluate(tab, chromedp.TextContent("body"))
	assert.Contains(t, text, "Options.Allow")
	assert.NotContains(t, text, "48150")
	const pause = `fetch(location.href, {method: "POST", body: new URLSearchParams({do: "pause"})}).then(r => r.status)`
	assert.Equal(t, http.StatusForbidden, evaluate(tab, chromedp.Evaluate[int](pause, chromedp.EvalAwaitPromise)))
	assert.Equal(t, settle.StateOpen, s.sub.Status().State)

	token, _ := uitoken.OfProcess()
	tab.do(chromedp.Navigate(letter + "&" + token.Query()))
	tab.awaitText("h1", "Dead letter 48150")
	assert.NotContains(t, evaluate(tab, chromedp.Evaluate[string](`location.href`)), "token")
	tab.do(chromedp.Navigate(server.URL), press("pause"))
	tab.awaitText(".state", "paused")
}

func TestAccess_AllowAcceptsALoginBehindAProxy(t *testing.T) {
	tab := newTab(t)
	tab.missing = true
	server := httptest.NewServer(settleui.NewStandalone(settleui.Options{Title: "Shop", Allow: func(r *http.Request) bool {
		_, err := r.Cookie("shop_session")
		return err == nil
	}}))
	t.Cleanup(server.Close)
	tab.do(chromedp.Navigate(server.URL))
	tab.awaitText("body", "Options.Allow rejected")

	tab.run(`document.cookie = "shop_session=ann"`)
	tab.do(chromedp.Navigate(behindProxy(t, server.URL)))
	tab.awaitText(".title", "Shop")
	tab.run(`document.cookie = "shop_session=; max-age=0"`) // the browser outlives the test
}
