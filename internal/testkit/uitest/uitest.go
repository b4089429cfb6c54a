// Package uitest helps tests to pass the web UI's default access rule.
package uitest

import (
	"net/http"

	"github.com/settlemq/settle/internal/ops/uitoken"
)

// Local is like [WithToken] for a test without a server. It also makes every request come from this
// machine, because the requests of httptest and testify have another peer and Host.
func Local(ui http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		r.RemoteAddr = "127.0.0.1:1234"
		r.Host = "localhost"
		WithToken(ui)(w, r)
	}
}

// WithToken gives every request to ui the cookie of a browser that has opened the link.
func WithToken(ui http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		token, _ := uitoken.OfProcess()
		r = r.Clone(r.Context())
		r.AddCookie(token.Cookie(r.Host))
		ui.ServeHTTP(w, r)
	}
}
