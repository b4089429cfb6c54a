// Package settleui is a web UI for a [settle.Runtime]. It shows the state, throughput, latency and
// depth of each queue, pauses and resumes subscriptions, and lists, redrives and deletes dead letters.
//
// Mount it under any path, before the runtime runs:
//
//	mux.Handle("/settle", requireAdmin(settleui.New(rt, settleui.Options{})))
//
// The handler does not authenticate, and it shows message bodies. Put it behind the authentication
// of your service, and use [Options].MayChange for read-only users.
//
// The UI shows and pauses only the process that serves it. Queue depths and dead letters come from
// the broker, so they are the same in every process. See docs/ui.md for limits and proxy settings.
package settleui

import (
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/panics"
)

// Options configures the web UI. The zero value is valid.
type Options struct {
	// Title is shown at the top of every page. The default is the program's name.
	Title string
	// MayChange reports whether a request may pause, resume, redrive and delete. If it returns false,
	// the page has no buttons and a POST is rejected. Nil allows every request.
	MayChange func(*http.Request) bool
	// TrustedOrigins lists origins, such as "http://admin.example.com:8080", whose POST requests are
	// accepted. It is needed only over plain HTTP behind a proxy that changes the Host header.
	TrustedOrigins []string
	// AllowLive treats every message in a subscription's Options.DeadLetter as a dead letter, even if
	// that queue looks live. See [deadletter.Guard].
	AllowLive bool
}

// New returns the web UI of rt. Call it before Run, because the UI collects its statistics as an
// observer. It panics if Run was already called, or if a trusted origin is malformed.
//
// The handler works under any path, because its URLs differ only in their query. GET requests change
// nothing. Cross-origin POST requests are rejected.
func New(rt *settle.Runtime, o Options) http.Handler {
	h := &handler{rt: rt, title: o.Title, mayChange: o.MayChange, allowLive: o.AllowLive, began: time.Now(), works: make(map[string]*work)}
	if h.title == "" {
		h.title = filepath.Base(os.Args[0])
	}
	for _, origin := range o.TrustedOrigins {
		if err := h.origin.AddTrustedOrigin(origin); err != nil {
			panic("settleui: Options.TrustedOrigins: " + err.Error())
		}
	}
	h.host, _ = os.Hostname()
	rt.Observe(&h.recorder)
	return h
}

type handler struct {
	rt        *settle.Runtime
	title     string
	host      string
	mayChange func(*http.Request) bool
	allowLive bool
	began     time.Time
	recorder  recorder
	origin    http.CrossOriginProtection

	mu    sync.Mutex       // guards works
	works map[string]*work // the newest at each place of dead letters
}

// policy lets a browser load what this package serves, and nothing else, wherever it is named.
const policy = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Security-Policy", policy)
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "same-origin") // with none at all browsers would not say where a POST comes from
	header.Set("Cache-Control", "no-store")
	at := readAddress(r.URL.Query())
	switch r.Method {
	case http.MethodGet, http.MethodHead:
		if name := r.URL.Query().Get("asset"); name != "" {
			serveAsset(w, r, name)
			return
		}
		h.show(w, r, at)
	case http.MethodPost:
		if err := h.origin.Check(r); err != nil {
			h.refuse(w, r, http.StatusForbidden, crossOrigin(r))
			return
		}
		if !h.allows(r) {
			h.refuse(w, r, http.StatusForbidden, "You have read-only access.")
			return
		}
		h.change(w, r, at)
	default:
		header.Set("Allow", "GET, HEAD, POST")
		h.refuse(w, r, http.StatusMethodNotAllowed, "Use GET to view and POST to make changes.")
	}
}

// crossOrigin explains why a POST was rejected. Over plain HTTP browsers send no Sec-Fetch-Site, so
// Origin is compared with Host, which a proxy may have changed.
func crossOrigin(r *http.Request) string {
	if r.Header.Get("Sec-Fetch-Site") != "" {
		return "Cross-origin request rejected; nothing was changed."
	}
	return fmt.Sprintf("Cross-origin request rejected; nothing was changed. Origin %q does not match Host %q. "+
		"If a proxy is in front of this service, make it forward the Host header including the port "+
		"(nginx: proxy_set_header Host $http_host), add the address you use to Options.TrustedOrigins, or use HTTPS.",
		cut(r.Header.Get("Origin"), excerptSize), cut(r.Host, excerptSize))
}

func (h *handler) allows(r *http.Request) bool { return h.mayChange == nil || h.mayChange(r) }

// show answers a GET.
func (h *handler) show(w http.ResponseWriter, r *http.Request, at address) {
	if at.Source == "" {
		h.showRegistrations(w, r)
		return
	}
	reg, ok := h.registration(at.Source)
	switch {
	case !ok:
		h.refuse(w, r, http.StatusNotFound, "This process has no subscription to "+at.Source+".")
	case at.Working:
		h.showWork(w, r, reg)
	case at.Letter != "":
		h.showLetter(w, r, reg, at)
	default:
		h.showLetters(w, r, reg, at)
	}
}

// change answers a POST. What is meant is what its address shows; the form says what to do with it.
func (h *handler) change(w http.ResponseWriter, r *http.Request, at address) {
	r.Body = http.MaxBytesReader(w, r.Body, 64<<10)
	reg, ok := h.registration(at.Source)
	if !ok {
		h.refuse(w, r, http.StatusNotFound, "This process has no subscription to "+at.Source+".")
		return
	}
	do := r.PostFormValue("do")
	switch do {
	case "pause":
		h.pause(r, reg)
	case "resume":
		reg.Resume()
		h.logger().InfoContext(r.Context(), "subscription resumed from web UI", "source", reg.Name)
	case "stop":
		h.stopWork(w, r, reg)
		return
	case "send back", "delete":
		h.startWork(w, r, reg, at, do)
		return
	default:
		h.refuse(w, r, http.StatusBadRequest, "Unknown action "+strconv.Quote(do)+".")
		return
	}
	redirect(w, "?#"+reg.Anchor)
}

func (h *handler) logger() *slog.Logger { return panics.Logger(cmp.Or(h.rt.Logger, slog.Default())) }

// redirect leads to another view. http.Redirect would put r's path before it, which is not what the browser sees behind a
// proxy or http.StripPrefix.
func redirect(w http.ResponseWriter, to string) {
	w.Header().Set("Location", to)
	w.WriteHeader(http.StatusSeeOther)
}
