package main

import (
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/ops/uitoken"
)

// uiClient keeps cookies and follows redirects, like a browser.
type uiClient struct {
	t *testing.T
	http.Client
	last *http.Response
}

func newUIClient(t *testing.T) *uiClient {
	jar, err := cookiejar.New(nil)
	require.NoError(t, err)
	return &uiClient{t: t, Client: http.Client{Jar: jar}}
}

// send returns the status and the body of the response. A POST resumes a queue. headers has names and values.
func (c *uiClient) send(method, link string, headers ...string) string {
	r, err := http.NewRequestWithContext(c.t.Context(), method, link, strings.NewReader("do=resume"))
	require.NoError(c.t, err)
	r.Close = true
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	r.Host = r.Header.Get("Host")
	c.last, err = c.Do(r)
	require.NoError(c.t, err)
	defer c.last.Body.Close()
	body, err := io.ReadAll(c.last.Body)
	require.NoError(c.t, err)
	return c.last.Status + " " + string(body)
}

const limitsOfOrders = "?view=limits&queue=jobs/orders"

func TestUI_NeedsTheTokenOfItsLink(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	link, stop := startUI(t, "-url", s.url)
	defer stop()
	otherLink, stopOther := startUI(t, "-url", s.url)
	defer stopOther()
	home, token, _ := strings.Cut(link, "?token=")
	_, otherToken, _ := strings.Cut(otherLink, "?token=")
	assert.GreaterOrEqual(t, len(token), 26)

	c := newUIClient(t)
	for _, query := range []string{"", "?token=", "?token=" + otherToken, "?asset=style.css", limitsOfOrders} {
		for _, method := range []string{http.MethodGet, http.MethodPost} {
			assert.Regexp(t, "^403 .* open the link", c.send(method, home+query), query)
		}
	}
	assert.Regexp(t, "^403", c.send(http.MethodGet, home, "Host", "localhost:1", "Cookie", "settle_ui_1="+uitoken.Token(otherToken).Cookie("").Value))

	assert.Contains(t, c.send(http.MethodGet, link+"&view=limits"), "<h1>Limits")
	assert.Equal(t, "view=limits", c.last.Request.URL.RawQuery, "the token leaves the address bar")
	assert.Contains(t, c.last.Request.Response.Header.Get("Set-Cookie"), "HttpOnly; SameSite=Lax")
	assert.Regexp(t, "^200", c.send(http.MethodGet, otherLink))
	assert.Regexp(t, "^200", c.send(http.MethodPost, home+limitsOfOrders), "the other port has its own cookie")
	assert.Regexp(t, "^403", c.send(http.MethodPost, home+limitsOfOrders, "Sec-Fetch-Site", "same-site"))
}

func TestUI_TakesItsTokenFromAFlagOrVariable(t *testing.T) {
	s := newSite(t, kindSQLite)
	t.Setenv("SETTLE_UI_TOKEN", `a&b; "ü"`)
	for want, flags := range map[string][]string{"a%26b%3B+%22%C3%BC%22": nil, "fixed": {"-ui-token", "fixed"}} {
		link, stop := startUI(t, append(flags, "-url", s.url)...)
		assert.True(t, strings.HasSuffix(link, "/?token="+want), link)
		assert.Regexp(t, "^200", newUIClient(t).send(http.MethodGet, link))
		stop()
	}
}

func TestUI_BehindAnAuthenticatingProxyNeedsNoToken(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	link, stop := startUI(t, "-url", s.url, "-auth-proxy", "http://Jobs.example:8000/settle/")
	defer stop()
	assert.NotContains(t, link, "token")
	c := newUIClient(t)
	for _, host := range []string{"jobs.example:8000", "jobs.example", "localhost"} {
		assert.Regexp(t, "^200", c.send(http.MethodPost, link+limitsOfOrders, "Host", host, "X-Forwarded-For", "192.0.2.1", "Origin", "http://jobs.example:8000"), host)
	}
	assert.Regexp(t, "^403", c.send(http.MethodGet, link, "Host", "other.example"))

	for _, flags := range [][]string{{"jobs.example"}, {"ftp://jobs.example"}, {"https://jobs.example", "-ui-token", "fixed"}} {
		var errs strings.Builder
		code := (&shell{out: io.Discard, errs: &errs}).run(t.Context(), append([]string{"settle", "ui", "-auth-proxy"}, flags...))
		assert.Equal(t, exitUsage, code, flags)
		assert.Contains(t, errs.String(), "-auth-proxy", flags)
	}
}
