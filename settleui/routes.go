package settleui

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/ops/display"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/schedule"
)

// policy lets a browser load this package's assets and nothing else.
const policy = "default-src 'none'; style-src 'self'; script-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'"

const (
	readOnlyText = "You have read-only access."
	// maxForm admits the largest editable body. A line feed grows to six bytes in a form.
	maxForm = 8 * display.Limit
)

// ServeHTTP implements http.Handler.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	h.admit(w, r, func(w http.ResponseWriter, r *http.Request) {
		own := handler{h.server, newVisibility(r, h.options.MaySee)}
		own.serve(w, r)
	})
}

func (h *handler) serve(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Security-Policy", policy)
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "same-origin") // with no-referrer, browsers would hide the origin of a POST
	header.Set("Cache-Control", "no-store")
	// Old bookmarks name a cause by its text. Ignoring that filter would select every dead letter.
	if r.URL.Query().Has("reason") {
		h.refuse(w, r, http.StatusBadRequest, "This link is outdated, so nothing was changed. Open the queue again, and choose a row of By cause.")
		return
	}
	at := readAddress(r.URL.Query())
	if err := h.sees.check(at); err != nil {
		h.fail(w, r, err)
		return
	}
	if err := h.checkSignalFilter(r.Context(), at); err != nil {
		h.fail(w, r, err)
		return
	}
	if err := at.checkFilters(); err != nil {
		h.rejectFilters(w, r, at, err)
		return
	}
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
			h.refuse(w, r, http.StatusForbidden, readOnlyText)
			return
		}
		h.change(w, r, at)
	default:
		header.Set("Allow", "GET, HEAD, POST")
		h.refuse(w, r, http.StatusMethodNotAllowed, "Use GET to view and POST to make changes.")
	}
}

// asBrowsersSend returns an origin in the spelling of the Origin header: in lower case, and without the
// default port of its scheme.
func asBrowsersSend(origin string) string {
	origin = strings.ToLower(origin)
	if strings.HasPrefix(origin, "https:") {
		return strings.TrimSuffix(origin, ":443")
	}
	return strings.TrimSuffix(origin, ":80")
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

// show answers a GET.
func (h *handler) show(w http.ResponseWriter, r *http.Request, at address) {
	if at.Source == "" {
		h.showSection(w, r, at)
		return
	}
	q, err := h.findAt(r.Context(), at)
	switch {
	case err != nil:
		h.fail(w, r, err)
	case at.View == "partitions":
		h.showPartitions(w, r, q, at)
	case at.View == "causes" && !h.sees.Errors:
		at.View = ""
		at.State = string(sqlq.JobRetrying)
		redirect(w, at.String())
	case at.View == "causes" && q.whole != nil:
		h.showTableCauses(w, r, q, at)
	case at.View == "causes":
		h.showCauses(w, r, q, at)
	case at.Working:
		h.serveWork(w, r, q, at, false)
	case at.Ask != "":
		h.showConfirmation(w, r, q, at)
	case at.Job != "":
		h.showJob(w, r, q, at)
	case at.Letter != "":
		h.showLetter(w, r, q, at)
	case q.whole != nil:
		h.showTable(w, r, q, at)
	case at.State != "":
		h.showList(w, r, q, at)
	case !h.sees.Errors: // the groups would reveal them
		at.State = string(sqlq.JobDead)
		redirect(w, at.String())
	default:
		h.showLetters(w, r, q, at)
	}
}

// showSection shows a page of the main navigation.
func (h *handler) showSection(w http.ResponseWriter, r *http.Request, at address) {
	switch {
	case at.View == "search": // Options.Sources may have tables too
		h.showSearch(w, r, at)
	case !h.hasSection(at.View):
		h.refuse(w, r, http.StatusNotFound, "This page is not configured in this process; see settleui.Options.")
	case at.View == "workers":
		h.showWorkers(w, r, at)
	case at.View == "history":
		h.showHistory(w, r, at)
	case at.View == "limits" && at.Queue != "":
		h.showControl(w, r, at, nil)
	case at.View == "limits":
		h.showLimits(w, r)
	case at.View == "schedules" && (r.URL.Query().Has("store") || len(h.options.Schedulers) == 0):
		h.showStored(w, r, at)
	case at.View == "schedules":
		h.showSchedules(w, r, at)
	case at.View == "batches":
		h.showBatches(w, r, at)
	case at.View == "outbox":
		h.showOutboxes(w, r)
	case at.View == "services":
		h.showServices(w, r)
	default:
		h.showOverview(w, r, at)
	}
}

func (h *handler) hasSection(view string) bool {
	switch view {
	case "workers", "history", "limits":
		return h.control() != nil
	case "search":
		return h.hasTables()
	case "schedules":
		return len(h.options.Schedulers) > 0 || len(h.stores()) > 0
	case "batches":
		return len(h.options.Batches) > 0
	case "outbox":
		return len(h.outboxes()) > 0
	case "services":
		return len(h.services()) > 0
	}
	return view == ""
}

// change answers a POST. The address selects the objects, and the form names the action.
func (h *handler) change(w http.ResponseWriter, r *http.Request, at address) {
	r.Body = http.MaxBytesReader(w, r.Body, maxForm)
	err := r.ParseForm()
	if err == nil {
		err = r.ParseMultipartForm(maxForm)
	}
	if err != nil && !errors.Is(err, http.ErrNotMultipart) { // a partial form could select too much
		h.fail(w, r, inputError{fmt.Errorf("nothing was changed: invalid form: %w", err)})
		return
	}
	do := r.PostFormValue("do")
	if at.View == "limits" && at.Queue != "" && h.control() != nil {
		h.changeControl(w, r, at, do)
		return
	}
	if at.View == "schedules" && r.URL.Query().Has("store") {
		h.changeStored(w, r, do)
		return
	}
	if at.View == "schedules" && do == "run" {
		h.runSchedule(w, r)
		return
	}
	if change, ok := entryChanges[do]; at.View == "schedules" && ok {
		h.changeEntry(w, r, change)
		return
	}
	if at.View == "batches" && (do == "close" || do == "cancel") {
		h.changeBatch(w, r, at, do)
		return
	}
	if do == "edit" && h.sees.All { // it keeps the form even if the queue cannot be found
		h.editLetter(w, r, at)
		return
	}
	if do == doSignal { // so does this
		h.postSignal(w, r, at)
		return
	}
	q, err := h.findAt(r.Context(), at)
	switch {
	case err != nil:
		h.fail(w, r, err)
	case r.PostForm.Has("ask"):
		h.ask(w, r, at, r.PostFormValue("ask"))
	case q.whole != nil && (do == "pause" || do == "resume"):
		h.fail(w, r, unknownAction(do))
	case do == "pause" || do == "resume":
		if err := h.pauseQueue(r, q, do); err != nil {
			h.fail(w, r, err)
		} else if h.control() != nil {
			redirect(w, at.overview().String())
		} else {
			redirect(w, h.cardAddress(q))
		}
	case do == doResumeJob:
		h.resumeJob(w, r, q, at)
	case do == "stop":
		h.serveWork(w, r, q, at, true)
	case do == "edit":
		h.fail(w, r, h.sees.deny("editing"))
	default:
		h.startWork(w, r, q, at, do)
	}
}

// inputError is an error in the request, as opposed to a failure of the backend.
type inputError struct{ error }

func (e inputError) Unwrap() error { return e.error }

// statusOf returns the HTTP status of a page that shows err.
func statusOf(err error) int {
	config, isConfig := errors.AsType[*settle.ConfigError](err)
	switch _, input := errors.AsType[inputError](err); {
	case err == nil:
		return http.StatusOK
	case errors.Is(err, errNoQueue), errors.As(err, new(noLettersError)), errors.Is(err, schedule.ErrNoEntry), errors.Is(err, batch.ErrNotFound):
		return http.StatusNotFound
	case errors.Is(err, errHidden):
		return http.StatusForbidden
	case errors.As(err, new(lossError)):
		return http.StatusConflict
	case input, errors.Is(err, errors.ErrUnsupported), isConfig && config.Setting == hook.SettingAfter:
		return http.StatusBadRequest
	case isConfig && config.Err == nil: // a setting of this process, such as the zone of a schedule
		return http.StatusInternalServerError
	case !isConfig && settle.IsPermanent(err): // what is stored rules out the change
		return http.StatusConflict
	}
	return http.StatusBadGateway
}

func (h *handler) fail(w http.ResponseWriter, r *http.Request, err error) {
	h.refuse(w, r, statusOf(err), err.Error())
}

// redirect leads to another page. http.Redirect would prepend the request's path, which differs from
// the browser's behind a proxy or http.StripPrefix.
func redirect(w http.ResponseWriter, to string) {
	w.Header().Set("Location", to)
	w.WriteHeader(http.StatusSeeOther)
}
