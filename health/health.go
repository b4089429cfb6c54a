// Package health serves liveness and readiness health checks for a [settle.Runtime], for Kubernetes
// and similar systems.
//
//	mux.Handle("/", health.Handler(rt))
//
// See docs/production.md#health-checks for the probe settings.
package health

import (
	"fmt"
	"net/http"

	"github.com/settlemq/settle"
)

// Handler returns an HTTP handler that answers GET and HEAD on two paths:
//
//   - /readyz returns 200 if [settle.Runtime.Ready] returns nil. Otherwise it returns 503 with one
//     line for each subscription or service that is not ready. The text includes source names and
//     server errors, so do not expose it publicly.
//   - /livez always returns 200, because restarting the process does not fix an unavailable broker.
func Handler(rt *settle.Runtime) http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, _ *http.Request) { answer(w, nil) })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) { answer(w, rt.Ready()) })
	return mux
}

func answer(w http.ResponseWriter, err error) {
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	if err != nil {
		w.WriteHeader(http.StatusServiceUnavailable)
		fmt.Fprintln(w, err)
		return
	}
	fmt.Fprintln(w, "ok")
}
