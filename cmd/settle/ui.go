package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/control"
)

// uiGrace is how long open requests may finish after an interrupt.
const uiGrace = 2 * time.Second

// ui is `settle ui`. The UI has no login, so it is served only to this machine.
func (s *shell) ui(ctx context.Context, cmd *cli.Command) error {
	if cmd.NArg() > 0 {
		return cmp.Or(misplacedURL(cmd.Args().Slice()...), usageErrorf("unexpected argument %q; name the database with -url, and the address with -listen", cmd.Args().First()))
	}
	address, err := loopbackAddress(cmd.String("listen"))
	if err != nil {
		return err
	}
	t, err := s.openDatabase(cmd, "mount package settleui in the service that consumes from it")
	if err != nil {
		return err
	}
	defer t.close()
	ctl, end, err := openControl(cmd)
	if err != nil {
		return err
	}
	defer end()
	o, shown, err := s.uiOptions(ctx, cmd, t, ctl)
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", address)
	if err != nil {
		return usageErrorf("%w; choose another port with -listen, such as 127.0.0.1:0 for any free one", err)
	}
	server := &http.Server{Handler: localOnly(settleui.NewStandalone(o)), ReadHeaderTimeout: requestTimeout}
	s.note("showing %s; press Ctrl-C to stop", strings.Join(shown, ", "))
	link := "http://" + listener.Addr().String() + "/"
	if cmd.Bool("json") {
		_ = s.printJSON(map[string]any{"url": link, "read_only": o.ReadOnly})
	} else {
		fmt.Fprintln(s.out, link)
	}
	if o.Control != nil && !o.ReadOnly {
		recording, stop := context.WithCancel(ctx)
		var recorder sync.WaitGroup
		recorder.Go(func() {
			ctl.RecordBacklog(recording, func(ctx context.Context) []control.Watched {
				queues, _ := tableQueues(ctx, o.Tables, nil) // the pages show the error
				return queues
			})
		})
		defer recorder.Wait()
		defer stop()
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

// uiOptions finds the tables to show, and returns a description of each.
func (s *shell) uiOptions(ctx context.Context, cmd *cli.Command, t *sqlBackend, ctl *control.Control) (o settleui.Options, shown []string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	o = settleui.Options{Title: "settle", ReadOnly: cmd.Bool("read-only"), Logger: slog.New(slog.NewTextHandler(s.errs, nil))}
	if err := misplacedURL(slices.Concat(cmd.StringSlice("outbox"), cmd.StringSlice("schedules"))...); err != nil {
		return o, nil, err
	}
	found, err := t.discover(ctx)
	if err != nil {
		return o, nil, err
	}
	named := cmd.IsSet("table") || cmd.IsSet("column")
	if named {
		found.queues = []string{cmd.String("table")}
	}
	for _, name := range found.queues {
		table, err := namedTable(name, t.columnNames)
		if err != nil {
			return o, nil, err
		}
		one := &sqlBackend{db: t.db, table: table, columnNames: t.columnNames}
		if o.ReadOnly {
			one.warn = s.note
		}
		b, err := one.browser(ctx)
		if !o.ReadOnly {
			err = cmp.Or(err, one.roleErr)
		}
		if err == nil {
			_, err = b.Queues(ctx)
		}
		switch {
		case err == nil:
			o.Tables = append(o.Tables, b)
			shown = append(shown, fmt.Sprintf("queue table %q", name))
			o.Batches = append(o.Batches, s.uiBatches(ctx, one)...)
		case named:
			return o, nil, err
		default:
			s.note("warning: table %q is not shown: %v", name, err)
		}
	}
	for _, name := range sortedSet(found.outboxes, cmd.StringSlice("outbox")) {
		o.Outboxes = append(o.Outboxes, t.outbox(name))
		shown = append(shown, fmt.Sprintf("outbox %q", name))
	}
	for _, name := range sortedSet(found.schedules, cmd.StringSlice("schedules")) {
		o.Schedulers = append(o.Schedulers, t.scheduler(name))
		shown = append(shown, fmt.Sprintf("schedule table %q", name))
	}
	switch _, err := ctl.Queues(ctx); {
	case err == nil:
		o.Control = ctl
		shown = append(shown, fmt.Sprintf("control table %q", cmd.String("control-table")))
	case !errors.Is(err, control.ErrNoTable) || cmd.IsSet("control-table") || cmd.IsSet("control-url"):
		s.note("warning: pauses and limits are not shown: %v", err)
	}
	if len(shown) == 0 {
		return o, nil, usageErrorf("no queue table, outbox, schedule table or control table found in the default schema; name one with -table, -outbox, -schedules or -control-table")
	}
	return o, shown, nil
}

func sortedSet(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// loopbackAddress validates -listen. It never resolves a name, because that could lead elsewhere.
func loopbackAddress(text string) (string, error) {
	host, port, err := net.SplitHostPort(text)
	switch {
	case err != nil:
		return "", usageErrorf("invalid -listen %q; write 127.0.0.1:8080", text)
	case !isLoopback(host):
		return "", usageErrorf("-listen %q is not a loopback address, and the UI has no login; write 127.0.0.1:%s and use an SSH tunnel, or mount package settleui behind your own authentication", text, port)
	case strings.EqualFold(host, "localhost"):
		host = "127.0.0.1"
	}
	return net.JoinHostPort(host, port), nil
}

func isLoopback(host string) bool {
	ip, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && ip.IsLoopback()
}

// localOnly rejects requests for other host names. Otherwise a web page could read the UI by
// pointing its own name at the loopback address (DNS rebinding). Any port is accepted, for tunnels.
func localOnly(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !isLoopback((&url.URL{Host: r.Host}).Hostname()) {
			http.Error(w, "settle ui answers only as localhost or a loopback address; open the URL that it printed", http.StatusForbidden)
			return
		}
		next.ServeHTTP(w, r)
	})
}
