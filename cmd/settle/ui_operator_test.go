package main

import (
	"html"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// uiOperator uses a running settle ui over HTTP, like a browser without JavaScript.
type uiOperator struct {
	t      *testing.T
	client *uiClient
	home   string
}

// operatorPage is a page that a uiOperator has reached.
type operatorPage struct {
	webPage
	operator *uiOperator
	code     int
}

// newUIOperator starts settle ui and opens its link. Call stop before the servers go away.
func newUIOperator(t *testing.T, args ...string) (o *uiOperator, stop func()) {
	link, stop := startUI(t, args...)
	o = &uiOperator{t: t, client: newUIClient(t)}
	o.home, _, _ = strings.Cut(link, "?")
	o.client.send(http.MethodGet, link+"&asset=icon.svg")
	return o, stop
}

func (o *uiOperator) read(response *http.Response, err error) operatorPage {
	o.t.Helper()
	require.NoError(o.t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(o.t, err)
	return operatorPage{webPage{address: "?" + response.Request.URL.RawQuery, html: string(body)}, o, response.StatusCode}
}

func (o *uiOperator) open(address string) operatorPage { return o.read(o.client.Get(o.home + address)) }

// post submits a form, given as a query, and returns the page that follows its operation.
func (o *uiOperator) post(address, form string) operatorPage {
	page := o.read(o.client.Post(o.home+address, "application/x-www-form-urlencoded", strings.NewReader(form)))
	if strings.Contains(page.address, "work=") {
		return o.await(page.address, func(p operatorPage) bool { return !strings.Contains(p.address, "work=") })
	}
	return page
}

// await opens an address until its page meets the condition.
func (o *uiOperator) await(address string, condition func(operatorPage) bool) operatorPage {
	o.t.Helper()
	polls := time.Tick(50 * time.Millisecond)
	for end := time.Now().Add(deadline); ; <-polls {
		page := o.open(address)
		if condition(page) {
			return page
		}
		require.True(o.t, time.Now().Before(end), "%s still shows: %s", address, page.text())
	}
}

// awaitText opens an address until its page has all the texts.
func (o *uiOperator) awaitText(address string, texts ...string) operatorPage {
	o.t.Helper()
	return o.await(address, func(p operatorPage) bool {
		for _, text := range texts {
			if !strings.Contains(p.text(), text) {
				return false
			}
		}
		return true
	})
}

// find returns the unescaped first group of the first match in the page.
func (p operatorPage) find(pattern string) string {
	p.operator.t.Helper()
	found := regexp.MustCompile(pattern).FindStringSubmatch(p.html)
	require.NotNil(p.operator.t, found, "%s in %s", pattern, p.html)
	return html.UnescapeString(found[1])
}

var (
	operatorForm   = regexp.MustCompile(`(?s)<form [^>]*method="post" action="([^"]*)".*?</form>`)
	operatorHidden = regexp.MustCompile(`<input type="hidden" name="([^"]*)" value="([^"]*)"`)
)

// press submits the first form that has the button, with its hidden fields and the typed ones, which are
// given as a query.
func (p operatorPage) press(name, value, typed string) operatorPage {
	t := p.operator.t
	t.Helper()
	for _, form := range operatorForm.FindAllStringSubmatch(p.html, -1) {
		if !strings.Contains(form[0], `name="`+name+`" value="`+value+`"`) {
			continue
		}
		values, err := url.ParseQuery(typed)
		require.NoError(t, err)
		values.Set(name, value)
		for _, field := range operatorHidden.FindAllStringSubmatch(form[0], -1) {
			values.Add(field[1], html.UnescapeString(field[2]))
		}
		return p.operator.post(html.UnescapeString(form[1]), values.Encode())
	}
	require.Failf(t, "button not found", "%s=%s in %s", name, value, p.text())
	return p
}
