package main

import (
	"cmp"
	"context"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/sqlq/control"
)

// requestTimeout limits one request to a server, such as a depth query.
const requestTimeout = 15 * time.Second

// server is a broker or database that holds queues. A command opens it and closes it before it
// returns. Unsupported operations return an error that matches [errors.ErrUnsupported].
type server interface {
	// dead returns the named dead-letter queue. from is the original queue, or empty if -from is not
	// set.
	dead(ctx context.Context, place, from string) (deadletter.Queue, error)
	// recordsOrigin reports whether a dead-letter queue can hold messages of several queues and
	// records the origin of each. Only then does -from act as a filter.
	recordsOrigin(place string) bool
	// messages returns the messages of a live queue. Walk needs Filter.AllowLive.
	messages(ctx context.Context, queue string) (deadletter.Queue, error)
	depth(ctx context.Context, queue, dead string) (settle.Depth, error)
	publisher(ctx context.Context, queue string) (settle.Publisher, error)
	close()
}

// target is the server and the tables that the global flags select. The name of a queue can replace
// its table or its subscription: see [target.at].
type target struct {
	url, managementURL, token, subscription string

	scope               tableScope
	table               string // as given, without the scope
	columns             map[string]string
	controlURL, control string // control is the table, as given

	namesTable, namesControl bool // the user has chosen the table, if only the default one
	allowUnknown             bool
}

// open returns the server that -url names, without connecting.
func (s *shell) open() (server, error) {
	kind, _, err := parseURL(s.url)
	if err != nil {
		return nil, err
	}
	if kind == kindRabbit && s.token != os.Getenv("SETTLE_TOKEN") {
		return nil, usageErrorf("-token applies only to Pulsar and Kafka; for RabbitMQ, put the token in -url as the password")
	}
	s.warnIgnored(kind)
	srv, err := s.connect(s.errs)
	if t, ok := srv.(*sqlBackend); ok {
		t.warn = s.note
	}
	return srv, err
}

// connect is like [shell.open], but only writes the warnings of a broker's client, to logs.
func (g target) connect(logs io.Writer) (server, error) {
	kind, address, err := parseURL(g.url)
	if err != nil {
		return nil, err
	}
	// Warnings about the URL are shown. RabbitMQ's later ones would only
	// repeat the command's own error.
	level := new(slog.LevelVar)
	level.Set(slog.LevelWarn)
	if kind == kindRabbit {
		defer level.Set(slog.LevelError)
	}
	logger := panics.Logger(slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: level})))
	if b, ok := brokerOf(kind); ok {
		return b.open(address, g, logger)
	}
	srv, err := openSQL(kind, address, g.queueTable(), g.columns)
	if t, ok := srv.(*sqlBackend); ok {
		t.warn = func(string, ...any) {}
		t.scope = g.scope
	}
	return srv, err
}

// warnIgnored names the flags that do not apply to a kind of server. The environment is exempt,
// because it may be set for another server.
func (s *shell) warnIgnored(kind string) {
	b, isBroker := brokerOf(kind)
	if !b.subscriptions && (s.token != os.Getenv("SETTLE_TOKEN") || s.subscription != "") {
		s.note("warning: -token and -subscription apply only to Pulsar and Kafka, and are ignored")
	}
	if kind != kindRabbit && s.managementURL != os.Getenv("SETTLE_MANAGEMENT_URL") {
		s.note("warning: -management-url applies only to RabbitMQ and is ignored")
	}
	if isBroker && (s.table != cmp.Or(os.Getenv("SETTLE_TABLE"), defaultTable) || len(s.columns) > 0) {
		s.note("warning: -table and -column apply only to databases and are ignored")
	}
}

// repeatedFlags returns the flags that a suggested command needs to reach the same queues. It omits
// values that the environment supplies, and prints placeholders for the URL and the token, which can
// hold secrets.
func (g target) repeatedFlags() (flags string) {
	if g.url != os.Getenv("SETTLE_URL") {
		flags = " -url URL"
	}
	if g.token != os.Getenv("SETTLE_TOKEN") {
		flags += " -token TOKEN"
	}
	if g.managementURL != os.Getenv("SETTLE_MANAGEMENT_URL") {
		flags += " -management-url URL"
	}
	flags += g.scope.repeatedFlags()
	if table := g.table; table != cmp.Or(os.Getenv("SETTLE_TABLE"), defaultTable) {
		flags += " -table " + shellQuote(table)
	}
	flags += flagIfSet("subscription", g.subscription)
	for _, role := range slices.Sorted(maps.Keys(g.columns)) {
		flags += " -column " + shellQuote(role+"="+g.columns[role])
	}
	if g.controlURL != os.Getenv("SETTLE_CONTROL_URL") {
		flags += " -control-url CONTROL_URL"
	}
	if g.control != cmp.Or(os.Getenv("SETTLE_CONTROL_TABLE"), control.DefaultTable) {
		flags += " -control-table " + shellQuote(g.control)
	}
	return flags
}
