package settleui

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"html/template"
	"net/http"
	"path"
	"slices"
	"time"

	"github.com/settlemq/settle/internal/ops/triage/stored"
	"github.com/settlemq/settle/sqlq"
)

// Pages are rendered on the server by html/template, from embedded files.
//
//go:embed page
var files embed.FS

var views = template.Must(template.New("").Funcs(template.FuncMap{
	"number": number, "span": span, "ago": ago, "many": many, "since": time.Since, "relative": relative, "stamp": stamp,
	"total": total, "optional": optional, "attempts": attempts, "title": title, "skips": stored.SkipText,
	"add":     func(a, b int) int { return a + b },
	"version": func() string { return version },
}).ParseFS(files, "page/*.html"))

// assets maps the name of each static file to its content type.
var assets = map[string]string{
	"style.css": "text/css; charset=utf-8",
	"script.js": "text/javascript; charset=utf-8",
	"icon.svg":  "image/svg+xml",
}

// version changes whenever the assets do. It is their cache key in the browser.
var version = func() string {
	sum := sha256.New()
	for _, name := range []string{"style.css", "script.js", "icon.svg"} {
		data, _ := files.ReadFile("page/" + name)
		sum.Write(data)
	}
	return hex.EncodeToString(sum.Sum(nil)[:6])
}()

func serveAsset(w http.ResponseWriter, r *http.Request, name string) {
	kind, ok := assets[name]
	if !ok {
		http.NotFound(w, r)
		return
	}
	data, err := files.ReadFile(path.Join("page", name))
	if err != nil {
		http.NotFound(w, r)
		return
	}
	w.Header().Set("Content-Type", kind)
	w.Header().Set("Cache-Control", "private, max-age=31536000, immutable")
	_, _ = w.Write(data)
}

// frame holds the data of the layout that all pages share.
type frame struct {
	Title, Heading string
	Host           string
	Began          time.Time
	MayChange      bool
	Sees           visibility
	Working        bool // the page shows a running operation
	Sections       []section
}

// section is a link in the main navigation.
type section struct {
	Text, Address string
	Current       bool
}

func (h *handler) frame(heading string, r *http.Request) frame {
	f := frame{Title: h.options.Title, Heading: heading, Host: h.host, Began: h.began, MayChange: h.allows(r), Sees: h.sees}
	current := r.URL.Query().Get("view")
	if r.URL.Query().Has("source") { // a page of one queue
		current = ""
	}
	tables := h.wholeTables()
	isWhole := slices.ContainsFunc(tables, func(q queue) bool { return q.Key == r.URL.Query().Get("source") })
	for _, view := range []string{"", "search", "batches", "workers", "history", "limits", "schedules", "outbox", "services"} {
		if h.hasSection(view) {
			f.Sections = append(f.Sections, section{title(cmp.Or(view, "queues")), address{View: view}.String(), view == current && !isWhole})
		}
	}
	if len(tables) > 0 {
		f.Sections = slices.Insert(f.Sections, 1, section{"All jobs", tables[0].listOf(sqlq.JobReady), isWhole})
	}
	return f
}

// render writes a page. It never sends a partly rendered page.
func (h *handler) render(w http.ResponseWriter, status int, name string, view any) {
	var page bytes.Buffer
	if err := views.ExecuteTemplate(&page, name, view); err != nil {
		h.logger().Error("web UI rendering failed", "view", name, "error", err)
		http.Error(w, "Rendering failed; see the service log.", http.StatusInternalServerError)
		return
	}
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.WriteHeader(status)
	_, _ = page.WriteTo(w)
}

// message is a page that shows an error.
type message struct {
	frame
	Text string
}

func (h *handler) refuse(w http.ResponseWriter, r *http.Request, status int, text string) {
	h.render(w, status, "message", message{frame: h.frame(http.StatusText(status), r), Text: text})
}
