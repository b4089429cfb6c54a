package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/triage"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
)

// uiGrace is how long open requests may finish after an interrupt.
const uiGrace = 2 * time.Second

// ui is `settle ui`.
func (s *shell) ui(ctx context.Context, cmd *cli.Command) error {
	if err := s.checkBrokerArguments(); err != nil {
		return err
	}
	with := uiTables{outboxes: cmd.StringSlice("outbox"), schedules: cmd.StringSlice("schedules"), readOnly: cmd.Bool("read-only")}
	access, err := uiAccessOf(cmd)
	if err != nil {
		return err
	}
	srv, err := s.open()
	if err != nil {
		return err
	}
	defer srv.close()
	ctl, end, err := s.optionalControl()
	if err != nil {
		return err
	}
	defer end()
	o, err := s.uiOptions(ctx, with, srv, ctl)
	if err != nil {
		return err
	}
	running, stop := context.WithCancel(ctx)
	var background sync.WaitGroup
	defer background.Wait()
	defer stop()
	var watch brokerWatch
	if b, ok := srv.(brokerServer); ok {
		queues, err := readBroker(ctx, b, o.Control, s.args.values)
		failure := brokerFailure(queues, err)
		if o.Control == nil && (failure != nil || len(queues) == 0) || errors.As(failure, new(*usageError)) {
			return cmp.Or(failure, errNoBrokerQueues)
		}
		watch.set(queues, err)
		o.Sources = watch.list
		o.shown = append(o.shown, count(len(queues), "broker queue", "broker queues"))
		background.Go(func() {
			for ctxtime.Sleep(running, rediscoverAge) {
				watch.set(readBroker(running, b, o.Control, s.args.values))
			}
		})
	}
	listener, err := net.Listen("tcp", access.address)
	if err != nil {
		return usageErrorf("%w; choose another port with -listen, such as 127.0.0.1:0 for any free one", err)
	}
	server := &http.Server{Handler: access.handler(o.Options), ReadHeaderTimeout: requestTimeout}
	s.note("showing %s; press Ctrl-C to stop", strings.Join(o.shown, ", "))
	link := access.link(listener.Addr())
	if s.json {
		_ = s.printJSON(map[string]any{"url": link, "read_only": o.ReadOnly})
	} else {
		fmt.Fprintln(s.out, link)
	}
	if o.Control != nil && !o.ReadOnly {
		background.Go(func() {
			ctl.RecordBacklog(running, func(ctx context.Context) []control.Watched {
				queues, _, _ := triage.TableQueues(ctx, triage.NewDirectory(ctl), o.Tables, nil) // the pages show the errors
				onBroker, _ := watch.list(ctx)
				return append(queues, onBroker...)
			})
		})
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(listener) }()
	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	grace, cancel := context.WithTimeout(context.WithoutCancel(ctx), uiGrace)
	defer cancel()
	if server.Shutdown(grace) != nil {
		_ = server.Close()
	}
	<-served
	return nil
}

// uiTables are the flags that add tables to those that are found, and -read-only.
type uiTables struct {
	outboxes, schedules []string
	readOnly            bool
}

// uiContent is what the UI shows.
type uiContent struct {
	settleui.Options
	backends map[string]*sqlBackend // of Tables, by name
	shown    []string               // a description of each part
	controls []string               // the control tables of all services in the schema
	unread   unreadServices
}

var errNoTables = usageErrorf("no queue table, outbox, schedule table or control table found; check -table-prefix and -schema, or name a table with -table or -control-table, or for settle ui with -outbox or -schedules")

// uiOptions finds the tables to show. ctl may be nil for a broker.
func (s *shell) uiOptions(ctx context.Context, with uiTables, srv server, ctl *control.Control) (o uiContent, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var skipped error
	skip := func(format string, args ...any) {
		s.note("warning: "+format, args...)
		skipped = errors.Join(skipped, errors.New(hideUser(fmt.Sprintf(format, args...))))
	}
	t, isDatabase := srv.(*sqlBackend)
	if isDatabase {
		o, err = s.findTables(ctx, with, t, skip)
		if err != nil {
			return o, err
		}
		if o.unread.ownAll {
			skip("%v", o.unread.err())
		} else if err := o.unread.err(); err != nil {
			s.note("warning: %v", err)
		}
	} else if len(with.outboxes)+len(with.schedules) > 0 {
		return o, usageErrorf("-outbox and -schedules need a database in -url")
	}
	for _, name := range slices.Sorted(maps.Keys(o.backends)) {
		o.Batches = append(o.Batches, uiBatches(ctx, o.backends[name], ctl, skip)...)
	}
	if skipped != nil { // so the overview does not claim that nothing needs attention
		o.Sources = func(context.Context) ([]control.Watched, error) { return nil, skipped }
	}
	o.Title = "settle"
	o.ReadOnly = with.readOnly
	o.Logger = slog.New(slog.NewTextHandler(s.errs, nil))
	if ctl == nil {
		return o, nil
	}
	switch _, err := ctl.Queues(ctx); {
	case err == nil:
		o.Control = ctl
		o.shown = append(o.shown, fmt.Sprintf("control table %q", s.controlTable()))
	case !errors.Is(err, control.ErrNoTable) || s.namesControl || s.controlURL != "":
		s.note("warning: pauses and limits are not shown: %v", err)
	}
	if isDatabase && len(o.shown) == 0 {
		return o, noTables(o.controls)
	}
	return o, nil
}

// findTables finds the queue tables, outboxes and schedule tables. It calls skip for an unreadable table.
func (s *shell) findTables(ctx context.Context, with uiTables, t *sqlBackend, skip func(format string, args ...any)) (o uiContent, err error) {
	o.backends = make(map[string]*sqlBackend)
	if err := misplacedURL(slices.Concat(with.outboxes, with.schedules)...); err != nil {
		return o, err
	}
	found, err := t.discover(ctx)
	if err != nil {
		return o, err
	}
	named := s.namesTable || len(s.columns) > 0
	if named {
		found.queues = []string{s.queueTable()}
	}
	o.controls = found.controls
	o.unread = findUnreadServices(s.controlTable(), found)
	for _, name := range found.queues {
		table, err := namedTable(name, t.columnNames)
		if err != nil {
			return o, err
		}
		one := &sqlBackend{db: t.db, table: table, columnNames: t.columnNames}
		if with.readOnly {
			one.warn = s.note
		}
		b, err := one.browser(ctx)
		if !with.readOnly {
			err = cmp.Or(err, one.roleErr)
		}
		if err == nil {
			_, err = b.Queues(ctx)
		}
		switch {
		case err == nil:
			o.Tables = append(o.Tables, b)
			o.shown = append(o.shown, fmt.Sprintf("queue table %q", name))
			o.backends[name] = one
		case named:
			return o, err
		default:
			skip("table %q is not shown: %v", name, err)
		}
	}
	for _, name := range sortedSet(found.outboxes, with.outboxes) {
		o.Outboxes = append(o.Outboxes, t.outbox(name))
		o.shown = append(o.shown, fmt.Sprintf("outbox %q", name))
	}
	for _, name := range sortedSet(found.schedules, with.schedules) {
		o.Schedulers = append(o.Schedulers, t.scheduler(name))
		o.shown = append(o.shown, fmt.Sprintf("schedule table %q", name))
	}
	for _, name := range found.stores {
		o.ScheduleStores = append(o.ScheduleStores, t.store(name))
		o.shown = append(o.shown, fmt.Sprintf("stored schedules %q", name))
	}
	return o, nil
}

func sortedSet(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}
