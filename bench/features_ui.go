package main

import (
	"context"
	"fmt"
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/settleui"
)

// This file requests the pages of the web UI, and confirms its actions, for features_tools.go.

// These stand for values that only a set-up knows.
const (
	ownSource = "{source}" // the queue "bench"
	firstID   = "{id}"
)

// openUI admits every request. The benchmarks call the handler directly, and serve it on no port.
var openUI = settleui.Options{Allow: func(*http.Request) bool { return true }}

// byPage returns the row of a page, given pairs of parameters and values.
func byPage(name string, plain task, pairs ...string) feature {
	return feature{name: name, via: viaUI, plain: plain, settle: func(ctx context.Context, b *featureBench, _ int) error {
		known := strings.NewReplacer(ownSource, b.jobs.Name(), firstID, strings.Join(b.ids, ""))
		pairs := slices.Clone(pairs)
		for i, text := range pairs {
			pairs[i] = known.Replace(text)
		}
		page, err := b.page(pairs...)(ctx)
		if _, problem, found := strings.Cut(page, `<p class="error">`); found {
			return fmt.Errorf("the page has an error: %.200s", problem)
		}
		return err
	}}
}

var hiddenField = regexp.MustCompile(`<input type="hidden" name="([^"]*)" value="([^"]*)">`)

// byAction returns the row of an action on all jobs of a state, from its confirmation to its end.
func byAction(name, state, do, plain string) feature {
	return feature{name: name, via: viaUI, plain: statement(plain), settle: func(ctx context.Context, b *featureBench, _ int) error {
		page, err := b.page("source", b.jobs.Name(), "state", state, "ask", do)(ctx)
		if err != nil {
			return err
		}
		form := url.Values{"do": {do}}
		for _, field := range hiddenField.FindAllStringSubmatch(page, -1) {
			form.Add(field[1], html.UnescapeString(field[2]))
		}
		w := b.request(ctx, http.MethodPost, "?"+url.Values{"source": {b.jobs.Name()}, "state": {state}}.Encode(), form)
		for to := w.Header().Get("Location"); strings.Contains(to, "work=") && ctx.Err() == nil; {
			wait(ctx, 20*time.Millisecond)
			if w = b.request(ctx, http.MethodGet, to, nil); w.Code != http.StatusOK { // 200 is the page of its progress
				break
			}
		}
		if w.Code != http.StatusSeeOther {
			return fmt.Errorf("the response has status %d", w.Code)
		}
		return nil
	}}
}

func (b *featureBench) request(ctx context.Context, method, address string, form url.Values) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(ctx, method, "http://localhost/"+address, strings.NewReader(form.Encode()))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	w := httptest.NewRecorder()
	b.app.UI().ServeHTTP(w, r)
	return w
}
