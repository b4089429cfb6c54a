// Package settleui is a web UI and job browser for settle. It lists queues with their counts,
// searches jobs and dead letters, and runs, cancels, reprioritizes, edits and redrives them. It also
// pauses queues, and shows shared limits, schedules, outboxes and the throughput of subscriptions.
// It starts with what needs attention.
//
// Mount an app's UI under any path, and pass [Options] in Config.UI:
//
//	a := app.New(db, app.Config{UI: settleui.Options{Title: "Shop"}})
//	mux.Handle("/settle/", a.UI())
//
// In an app with a database, the UI covers all processes: it lists their problems, workers and history,
// and Pause applies to all of them. Otherwise it covers only the process that serves the request, unless
// Runtime.Control is set.
//
// Without the app, call [New]. [NewStandalone] serves the same pages for a database, without a runtime.
// The package imports no database driver and no broker client.
//
// The UI shows message bodies and changes jobs, so by default a request needs a token and must come
// from the same machine, as it does through "kubectl port-forward". Set [Options].Allow to accept the
// users of your login instead. Use [Options].ReadOnly or [Options].MayChange for read-only users, and
// [Options].MaySee to hide personal data.
//
// Only queue tables can list waiting jobs; for a broker the UI shows counts and dead letters, and
// for Kafka also partitions with the offsets of their waiting records. See docs/ui.md for limits,
// replicas and proxy settings.
//
// # Limits
//
//   - A job's page shows up to 256 KiB of its body, and Download returns all of it. The editor takes
//     text of up to that size, without a content encoding.
//   - All jobs omits dead letters that have a table of their own. The tables in Options.Tables must
//     have different names. If a custom source wraps a queue table, add that table to browse its jobs.
//   - If a queue does not record when jobs arrive, or counting takes over five seconds, an action takes
//     at most the first 1,000 jobs.
//   - A cancel follows up to 100,000 jobs into any waiting state. Another action on over 1,000 matches
//     can lose or gain a job that has changed its state since the confirmation was shown.
//   - A confirmation expires after a day. Without a control table, it takes effect once per process,
//     except that Run again and the run of a schedule enqueue one job. Run again needs the Unique,
//     Group and RetryAfter columns for that.
//   - A process runs one operation at a time on each queue, and one on All jobs. Only that process
//     shows the progress.
//   - Unique keys may contain arguments, so they and the Key filter need both [FieldKeys] and
//     [FieldArguments].
package settleui

import (
	"cmp"
	"context"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/uitoken"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
)

// Options configures the web UI. The zero value is valid.
type Options struct {
	// Title is shown at the top of every page. The default is the program's name.
	Title string
	// Allow reports whether a request may use the UI. If it returns false, the response is 403 Forbidden.
	// It is called once for each request, concurrently. If Allow is set, it alone decides, also for
	// local requests.
	//
	// Without Allow, a request's peer and Host must be loopback addresses, and the browser must have opened
	// the UI with "?token=TOKEN". The token is the environment variable SETTLE_UI_TOKEN, or else random for
	// each process. A local request without it logs the link as a warning, at most once a minute.
	Allow func(*http.Request) bool
	// MayChange reports whether an allowed request may make changes. If it returns false, the page has
	// no buttons and a POST is rejected. Nil lets every allowed request make changes.
	MayChange func(*http.Request) bool
	// MaySee reports whether a request may see a field of jobs and messages, on any page. It is called
	// once for each field and request, concurrently. Nil shows everything.
	//
	// If it hides any field, the server rejects the request's text searches, downloads and edits, and the
	// filters that would reveal that field. Seeing or sending the value of a signal needs both
	// FieldArguments and FieldSteps. Other actions depend on MayChange.
	MaySee func(r *http.Request, f Field) bool
	// TrustedOrigins lists origins, such as "http://admin.example.com:8080", whose POST requests are
	// accepted. It is needed only over plain HTTP behind a proxy that changes the Host header.
	TrustedOrigins []string
	// AllowLive treats every message in a subscription's Options.DeadLetter as a dead letter, even if
	// that queue looks live. See [github.com/settlemq/settle/deadletter.Guard].
	AllowLive bool
	// ReadOnly rejects every change, whatever MayChange returns.
	ReadOnly bool
	// Logger receives a record of every change, with the request's context, and the link that opens
	// the UI. The default is Runtime.Logger, or slog.Default().
	Logger *slog.Logger

	// Tables adds every queue of these tables, including queues that the runtime does not consume.
	// Pass any one queue of each table. The runtime's own queues are always shown. Each of these tables
	// also gets one list of the jobs in all of its queues.
	Tables []sqlq.Browser
	// Sources returns further queues, such as those on a broker that this process does not consume. They
	// are shown with their depth, dead letters and partitions, also while every consumer is down. Most
	// requests call it, concurrently. With an error, it may return the queues that it did find.
	Sources func(context.Context) ([]control.Watched, error)
	// Outboxes are shown with their backlog and dead letters. Those of the runtime's relays are always shown,
	// and so are those of the relays that are running on the database of one of the Tables.
	Outboxes []*outbox.Box
	// Schedulers are shown with the queue, recent runs and next run of each entry. They need not run in this
	// process.
	Schedulers []*schedule.Scheduler
	// ScheduleStores are shown with their stored schedules. They need no target, and need not run in this
	// process. The stores that the runtime runs are always shown.
	ScheduleStores []*schedule.Store
	// Batches are shown with their progress and failed members. They need not run in this process.
	Batches []*batch.Batches
	// Control has the shared pauses, limits, workers and history. The default is Runtime.Control.
	Control *control.Control
}

// New returns the web UI of rt. Call it before Run, because the UI collects its statistics as an
// observer. It panics if Run was already called, if a trusted origin is malformed, or if a table,
// outbox, scheduler or store is nil.
//
// The handler works under any path, because its URLs differ only in their query. GET requests change
// nothing. Cross-origin POST requests are rejected.
//
// The list of problems has the symptoms, pauses and breakers of this process, and the unconsumed queues
// and overdue schedules in the runtime's own tables. Options add to it:
//
//   - Control, or Runtime.Control, adds all other processes, new dead letters and trends.
//   - Tables and Sources add the backlog of queues in other tables and on brokers.
//   - Batches, Schedulers, ScheduleStores and Outboxes add stalled batches, overdue schedules, and an
//     outbox's late records and dead letters.
//
// The last two need no live worker, and use the same checks as "settle status".
func New(rt *settle.Runtime, o Options) http.Handler {
	h := newHandler(o)
	h.rt = rt
	rt.Observe(&setupCheck{recorder: &h.recorder, h: h})
	return h
}

// NewStandalone returns a web UI for the tables, sources, outboxes, schedulers and control in o, in a
// process that consumes nothing. Workers, history and pauses need Options.Control. It panics on
// invalid options, as [New] does.
func NewStandalone(o Options) http.Handler { return newHandler(o) }

// handler serves requests. ServeHTTP makes a copy for each, with what that request may see.
type handler struct {
	*server
	sees visibility
}

// server is the state that all requests share.
type server struct {
	rt       *settle.Runtime // nil for NewStandalone
	options  Options
	host     string
	began    time.Time
	recorder recorder
	used     usedTickets
	access   defaultAccess
	origin   http.CrossOriginProtection

	mu    sync.Mutex // guards works
	works []*work    // oldest first
}

func newHandler(o Options) *handler {
	if slices.Contains(o.Tables, nil) || slices.Contains(o.Outboxes, nil) || slices.Contains(o.Schedulers, nil) || slices.Contains(o.Batches, nil) {
		panic("settleui: Options.Tables, Outboxes, Schedulers and Batches must not contain nil")
	}
	if slices.Contains(o.ScheduleStores, nil) {
		panic("settleui: Options.ScheduleStores must not contain nil")
	}
	h := &handler{server: &server{options: o, began: time.Now()}}
	if o.Title == "" {
		h.options.Title = filepath.Base(os.Args[0])
	}
	for _, origin := range o.TrustedOrigins {
		if err := h.origin.AddTrustedOrigin(asBrowsersSend(origin)); err != nil {
			panic("settleui: Options.TrustedOrigins: " + err.Error())
		}
	}
	h.access.token, h.access.isRandom = uitoken.OfProcess()
	h.host, _ = os.Hostname()
	return h
}

func (h *handler) allows(r *http.Request) bool {
	return !h.options.ReadOnly && (h.options.MayChange == nil || h.options.MayChange(r))
}

// control returns the shared control, or nil. Runtime.Control may be set after New.
func (h *handler) control() *control.Control {
	if h.options.Control != nil || h.rt == nil {
		return h.options.Control
	}
	ctl, _ := h.rt.Control.(*control.Control)
	return ctl
}

func (h *handler) logger() *slog.Logger {
	logger := h.options.Logger
	if logger == nil && h.rt != nil {
		logger = h.rt.Logger
	}
	return panics.Logger(cmp.Or(logger, slog.Default()))
}

// logChange logs a change and returns err. It logs a failure too, because a change that timed out
// may have been applied.
func (h *handler) logChange(ctx context.Context, err error, msg string, attrs ...any) error {
	if err != nil {
		h.logger().WarnContext(ctx, "change from web UI failed", append(attrs, "change", msg, "error", err)...)
	} else {
		h.logger().InfoContext(ctx, msg, attrs...)
	}
	return err
}
