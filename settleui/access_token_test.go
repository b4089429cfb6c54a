package settleui_test

import (
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/settleui"
)

var loggedLink = regexp.MustCompile(`level=WARN msg="web UI needs its token" link="([^"]*)"`)

// cookieBrowser keeps cookies and follows redirects.
type cookieBrowser struct {
	t *testing.T
	http.Client
	address string // of the last page
}

func newCookieBrowser(t *testing.T) *cookieBrowser {
	jar, err := cookiejar.New(nil)
	require.NoError(t, err)
	return &cookieBrowser{t: t, Client: http.Client{Jar: jar, Transport: &http.Transport{DisableKeepAlives: true}}}
}

// send returns the status and the body of the response. A POST pauses a queue.
func (b *cookieBrowser) send(method, address string) string {
	r := newFormRequest(b.t, address, "pause")
	r.Method = method
	response, err := b.Do(r)
	require.NoError(b.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(b.t, err)
	b.address = response.Request.URL.String()
	return response.Status + " " + string(body)
}

func TestAccess_ProxyWithoutForwardingHeaderIsRejected(t *testing.T) {
	t.Parallel()
	s := serve(t, settleui.Options{}, "card declined")
	server := httptest.NewServer(s.page)
	defer server.Close()
	target, err := url.Parse(server.URL)
	require.NoError(t, err)
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }})
	defer proxy.Close()

	b := newCookieBrowser(t)
	for _, query := range []string{"", dead(), dead("letter", "1"), dead("token", ""), dead("token", "other"), "?asset=style.css"} {
		for _, method := range []string{http.MethodGet, http.MethodPost} {
			page := b.send(method, proxy.URL+query)
			assert.Regexp(t, `^403 .*logs with the message "web UI needs its token".*SETTLE_UI_TOKEN.*Options.Allow`, page, query)
			assert.NotContains(t, page, "card declined", query)
		}
	}
	assert.False(t, s.sub.Status().PauseRequested)
}

func TestAccess_LoggedLinkOpensTheUI(t *testing.T) {
	t.Setenv("SETTLE_UI_TOKEN", "")
	var log logBuffer
	s := serve(t, settleui.Options{Logger: log.logger()}, "card declined")
	mux := http.NewServeMux()
	mux.Handle("/admin/settle/", http.StripPrefix("/admin", s.page))
	mux.Handle("/other/", settleui.NewStandalone(settleui.Options{}))
	server := httptest.NewServer(mux)
	defer server.Close()
	home := server.URL + "/admin/settle/"

	b := newCookieBrowser(t)
	refusal := b.send(http.MethodGet, home+"?view=search&text=ann")
	found := loggedLink.FindStringSubmatch(log.String())
	require.NotNil(t, found, log.String())
	token, isOwn := strings.CutPrefix(found[1], home+"?token=")
	require.True(t, isOwn, found[1])
	assert.Regexp(t, `^\w{26,}$`, token)
	assert.NotContains(t, refusal, token)

	assert.Regexp(t, "^403", b.send(http.MethodPost, home+dead("token", token)), "only a GET takes the link")
	assert.Regexp(t, "^200", b.send(http.MethodGet, found[1]))
	assert.NotContains(t, b.address, token)
	assert.Contains(t, b.send(http.MethodGet, home+dead()), "card declined")
	assert.Regexp(t, "^200", b.send(http.MethodPost, home+dead()))
	assert.True(t, s.sub.Status().PauseRequested)
	assert.Regexp(t, "^200", b.send(http.MethodGet, server.URL+"/other/"), "the UIs of one process share the token")
	assert.Regexp(t, "^403", newCookieBrowser(t).send(http.MethodGet, home))
}

func TestAccess_ConfiguredTokenOpensTheUIAndIsNotLogged(t *testing.T) {
	const token = `fixed&b; "ü"`
	t.Setenv("SETTLE_UI_TOKEN", token)
	var log logBuffer
	server := httptest.NewServer(settleui.NewStandalone(settleui.Options{Logger: log.logger()}))
	defer server.Close()
	b := newCookieBrowser(t)
	assert.Regexp(t, "^403", b.send(http.MethodGet, server.URL))
	assert.Contains(t, log.String(), server.URL+"/?token=$SETTLE_UI_TOKEN")
	assert.NotContains(t, log.String(), "fixed")
	assert.Regexp(t, "^200", b.send(http.MethodGet, server.URL+"?view=&token="+url.QueryEscape(token)))
	assert.Equal(t, server.URL+"?view=", b.address)
}

func TestAccess_LogsTheLinkOncePerMinuteAndOnlyForLocalRequests(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		var log logBuffer
		ui := settleui.NewStandalone(settleui.Options{Logger: log.logger()})
		origin{peer: "192.0.2.1:50000", host: "localhost"}.send(ui, get(""))
		origin{peer: "127.0.0.1:50000", host: "shop.example"}.send(ui, get(""))
		assert.Empty(t, log.String())
		for range 12 {
			origin{peer: "127.0.0.1:50000", host: "localhost:8081"}.send(ui, get(""))
			time.Sleep(10 * time.Second)
		}
		assert.Len(t, loggedLink.FindAllString(log.String(), -1), 2)
	})
}

func TestAccess_AcceptsAPastedToken(t *testing.T) {
	// Each value is what a browser sends when the token is pasted into its address bar.
	for token, sent := range map[string]string{
		"q+Zx/9+k==": "q+Zx/9+k==",
		"50%+off;x":  "50%+off;x",
		"a%41":       "a%41",
		"a&tail=1":   "a&tail=1",
		"a+b ü":      "a+b%20%C3%BC",
	} {
		t.Setenv("SETTLE_UI_TOKEN", token)
		server := httptest.NewServer(settleui.NewStandalone(settleui.Options{}))
		b := newCookieBrowser(t)
		assert.Regexp(t, "^200", b.send(http.MethodGet, server.URL+"/?name=x&token="+sent), token)
		assert.Equal(t, server.URL+"/?name=x", b.address)
		assert.Regexp(t, "^200", newCookieBrowser(t).send(http.MethodGet, server.URL+"/?token="+url.QueryEscape(token)+"&name=x"), token)
		server.Close()
	}
}

func TestAccess_ExplainsAWrongTokenAndTheTunnelsPort(t *testing.T) {
	t.Setenv("SETTLE_UI_TOKEN", "a#b")
	var log logBuffer
	server := httptest.NewServer(settleui.NewStandalone(settleui.Options{Logger: log.logger()}))
	defer server.Close()
	b := newCookieBrowser(t)
	assert.Regexp(t, `^403 .*the token in the address is wrong.* write # as %23.* tunnel's port`, b.send(http.MethodGet, server.URL+"/?token=a#b"))
	assert.Regexp(t, `hint=".*tunnel's port`, log.String())
	assert.NotContains(t, b.send(http.MethodGet, server.URL), "is wrong")
}
