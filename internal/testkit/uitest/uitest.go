// Package uitest helps tests that call the web UI's handler without a server.
package uitest

import "net/http"

// Local makes every request to ui come from this machine, so that the default access rule accepts it.
// The requests of httptest and testify have another peer and Host.
func Local(ui http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		r = r.Clone(r.Context())
		r.RemoteAddr = "127.0.0.1:1234"
		r.Host = "localhost"
		ui.ServeHTTP(w, r)
	}
}
