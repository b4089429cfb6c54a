package symptom_test

import (
	"context"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/testkit/uitest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var errBank = errors.New("bank is down")

// site is a deployment on a fake clock: a database, a broker, and runtimes that stand for processes.
// SQLite uses the clock of the process.
type site struct {
	t      *testing.T
	path   string
	db     *sqlite.DB
	ctl    *control.Control // the operator's; nil if the runtimes have none
	broker *settlemem.Broker
	queue  interface {
		settle.Source
		settle.Publisher
	}
	options  settle.Options
	runtimes []*settle.Runtime
	ids      atomic.Int64

	broken            atomic.Bool
	onBreak, onRepair func()

	mu  sync.Mutex // guards log
	log strings.Builder
}

// onSites runs a test with a control table and, unless it needs one, without.
func onSites(t *testing.T, name string, needsControl bool, test func(*testing.T, *site)) {
	for _, mode := range []string{"control", "alone"} {
		if needsControl && mode == "alone" {
			continue
		}
		t.Run(mode+"/"+name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) { test(t, newSite(t, mode == "control")) })
		})
	}
}

func newSite(t *testing.T, shared bool) *site {
	s := &site{
		t: t, path: filepath.Join(t.TempDir(), "site.db"), broker: &settlemem.Broker{Delay: settle.DelayBySource},
		options: settle.JobOptions(4, "dead"), onBreak: func() {}, onRepair: func() {},
	}
	s.db = s.open()
	s.queue = s.broker.Queue("jobs")
	if shared {
		s.ctl = control.New(s.db, control.Options{})
		require.NoError(t, s.ctl.CreateTable(t.Context()))
	}
	return s
}

func (s *site) open() *sqlite.DB {
	db, err := sqlite.Open(s.path, sqlite.Options{Poll: 10 * time.Second}) // polls take most of a drill's time
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = db.Close() }) // a crash has closed it already
	return db
}

func (s *site) Write(line []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.log.Write(line)
}

// logged returns the log lines that contain all parts.
func (s *site) logged(message, part string) (lines []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for line := range strings.Lines(s.log.String()) {
		if strings.Contains(line, message) && strings.Contains(line, part) {
			lines = append(lines, line)
		}
	}
	return lines
}

// start runs a process until the test ends.
func (s *site) start(register func(*settle.Runtime)) *settle.Runtime {
	rt := &settle.Runtime{Logger: slog.New(slog.NewTextHandler(s, nil))}
	if s.ctl != nil {
		rt.Control = control.New(s.db, control.Options{})
	}
	register(rt)
	s.runtimes = append(s.runtimes, rt)
	var running sync.WaitGroup
	running.Go(func() {
		if err := rt.Run(s.t.Context()); !errors.As(err, new(*settle.DrainError)) {
			assert.NoError(s.t, err)
		}
	})
	s.t.Cleanup(running.Wait)
	s.advance(time.Second)
	return rt
}

func (s *site) consume(h settle.Handler) *settle.Runtime {
	return s.start(func(rt *settle.Runtime) { rt.Handle(s.queue, h, s.options) })
}

func (s *site) serve(service settle.Service) { s.start(func(rt *settle.Runtime) { rt.Add(service) }) }

// crash runs a process for a moment, and ends it without a last report or the return of its permits.
func (s *site) crash(register func(*settle.Runtime)) {
	db := s.open()
	rt := s.start(func(rt *settle.Runtime) {
		rt.Control = control.New(db, control.Options{Lease: time.Hour})
		register(rt)
	})
	s.advance(5 * time.Second)
	require.NoError(s.t, db.Close())
	_ = rt.Shutdown(s.t.Context()) // start checks the result
}

func (s *site) advance(d time.Duration) {
	ctxtime.Sleep(s.t.Context(), d)
	synctest.Wait()
}

func (s *site) publish(n int, m settle.Message) {
	all := make([]settle.Message, n)
	for i := range all {
		all[i] = m
		all[i].ID = strconv.FormatInt(s.ids.Add(1), 10)
	}
	assert.NoError(s.t, s.queue.Publish(context.Background(), all...))
}

func (s *site) every(interval time.Duration, do func()) {
	var running sync.WaitGroup
	running.Go(func() {
		for ctxtime.Sleep(s.t.Context(), interval) {
			do()
		}
	})
	s.t.Cleanup(running.Wait)
}

// traffic publishes a message of each type every 4 s.
func (s *site) traffic(types ...string) {
	s.every(4*time.Second, func() {
		for _, name := range types {
			s.publish(1, settle.Message{Type: name})
		}
	})
}

// faulty returns a handler that passes messages of the type "charge" to h during the incident.
func (s *site) faulty(h settle.Handler) settle.Handler {
	return func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		if s.broken.Load() && d.Type == "charge" {
			return h(ctx, d)
		}
		return settle.Ack()
	}
}

// err returns an error during the incident.
func (s *site) err() error {
	if s.broken.Load() {
		return errBank
	}
	return nil
}

// refusal rejects the affected messages during the incident.
func (s *site) refusal(affected bool) error {
	if affected && s.broken.Load() {
		return &settle.RefusedError{Reason: errBank.Error(), Err: errBank}
	}
	return nil
}

// block waits until the incident is over.
func (s *site) block() {
	for s.broken.Load() && s.t.Context().Err() == nil {
		ctxtime.Sleep(s.t.Context(), time.Second)
	}
}

func (s *site) hang(context.Context, *settle.Delivery) settle.Outcome {
	s.block()
	return settle.Ack()
}

func (s *site) takes(d time.Duration) settle.Handler {
	return func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
		ctxtime.Sleep(ctx, d)
		return settle.Ack()
	}
}

func returns(o settle.Outcome) settle.Handler {
	return func(context.Context, *settle.Delivery) settle.Outcome { return o }
}

var (
	ack    = returns(settle.Ack())
	fail   = returns(settle.Retry(errBank))
	charge = settle.Message{Type: "charge"}
)

// useTable replaces the broker's queue with a table.
func (s *site) useTable(fifo bool) *sqlite.Queue {
	table := sqlq.Jobs("jobs", "main")
	table.Priority = ""
	table.FIFO = fifo
	queue := s.db.Queue(table)
	require.NoError(s.t, queue.CreateTable(s.t.Context()))
	s.queue = queue
	return queue
}

func (s *site) exec(statement string) { sqltest.Exec(s.t, s.db.Database(), statement) }

// reject makes the database reject an event, such as "INSERT ON jobs", during the incident.
func (s *site) reject(event string) {
	s.onBreak = func() {
		s.exec(fmt.Sprintf("CREATE TRIGGER fault BEFORE %s BEGIN SELECT RAISE(ABORT, '%v'); END", event, errBank))
	}
	s.onRepair = func() { s.exec("DROP TRIGGER fault") }
}

func (s *site) limit(l control.Limit) {
	require.NoError(s.t, s.ctl.SetLimit(s.t.Context(), control.NameOf(s.queue), l))
}

// relay runs an outbox that gets a record every 10 s.
func (s *site) relay() *outbox.Box {
	box := outbox.New(s.db, outbox.Standard("events"), outbox.Options{})
	require.NoError(s.t, box.CreateTable(s.t.Context()))
	s.serve(&outbox.Relay{Box: box, Publisher: s.queue, Done: outbox.OnConfirm})
	s.every(10*time.Second, func() { assert.NoError(s.t, box.Publisher().Publish(context.Background(), settle.Message{})) })
	return box
}

// attention returns what `settle status` lists or, without a control table, what the processes do.
func (s *site) attention() (all []control.Attention) {
	if s.ctl == nil {
		for _, rt := range s.runtimes {
			all = append(all, control.AttentionOf(rt)...)
		}
		return all
	}
	fleet, err := s.ctl.Fleet(s.t.Context(), control.FleetOptions{})
	require.NoError(s.t, err)
	return fleet.Attention
}

// metric returns the problems that the processes export, one process after the other.
func (s *site) metric() (all []triage.Problem) {
	for _, rt := range s.runtimes {
		all = append(all, (&triage.Monitor{Runtime: rt}).Problems(s.t.Context())...)
	}
	return all
}

// page returns the overview of a UI in another process.
func (s *site) page() string { return overview(settleui.Options{Control: s.ctl}) }

func overview(o settleui.Options) string {
	response := httptest.NewRecorder()
	uitest.Local(settleui.NewStandalone(o)).ServeHTTP(response, httptest.NewRequest(http.MethodGet, "http://localhost/", nil))
	return html.UnescapeString(response.Body.String())
}

// loop is a custom service that reports the result of a function every 10 s.
type loop func() error

func (loop) Name() string { return "exporter" }

func (loop) Heartbeat() time.Duration { return 20 * time.Second }

func (l loop) Serve(ctx context.Context, report func(error)) error {
	for ctxtime.Sleep(ctx, 10*time.Second) {
		report(l())
	}
	return nil
}
