package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/panics"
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

// open returns the server that -url names, without connecting.
func (s *shell) open(cmd *cli.Command) (server, error) {
	kind, address, err := parseURL(cmd.String("url"))
	if err != nil {
		return nil, err
	}
	if err := misplacedURL(cmd.String("table"), cmd.String("subscription"), cmd.String("from"), cmd.String("to"), cmd.String("dead")); err != nil {
		return nil, err
	}
	if kind == kindRabbit && cmd.String("token") != os.Getenv("SETTLE_TOKEN") {
		return nil, usageErrorf("-token applies only to Pulsar and Kafka; for RabbitMQ, put the token in -url as the password")
	}
	s.warnIgnored(cmd, kind)
	srv, err := connect(kind, address, settings{cmd.String("token"), cmd.String("subscription"), queueTable(cmd), cmd.StringMap("column"), cmd.String("management-url")}, s.errs)
	if t, ok := srv.(*sqlBackend); ok {
		t.warn = s.note
		t.scope = scopeOf(cmd)
	}
	return srv, err
}

// settings are the flags that a kind of server needs in addition to its address.
type settings struct {
	token, subscription, table string
	columns                    map[string]string
	managementURL              string
}

// connect returns the server that parseURL named. It dials only when the server is used.
func connect(kind, address string, with settings, logs io.Writer) (server, error) {
	// Warnings about the URL are shown. RabbitMQ's later ones would only
	// repeat the command's own error.
	level := new(slog.LevelVar)
	level.Set(slog.LevelWarn)
	if kind == kindRabbit {
		defer level.Set(slog.LevelError)
	}
	logger := panics.Logger(slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: level})))
	if b, ok := brokerOf(kind); ok {
		return b.open(address, with, logger)
	}
	return openSQL(kind, address, with.table, with.columns)
}

// warnIgnored names the flags that do not apply to a kind of server. The environment is exempt,
// because it may be set for another server.
func (s *shell) warnIgnored(cmd *cli.Command, kind string) {
	b, isBroker := brokerOf(kind)
	if !b.subscriptions && (cmd.String("token") != os.Getenv("SETTLE_TOKEN") || cmd.IsSet("subscription")) {
		s.note("warning: -token and -subscription apply only to Pulsar and Kafka, and are ignored")
	}
	if kind != kindRabbit && cmd.String("management-url") != os.Getenv("SETTLE_MANAGEMENT_URL") {
		s.note("warning: -management-url applies only to RabbitMQ and is ignored")
	}
	if isBroker && (cmd.String("table") != cmp.Or(os.Getenv("SETTLE_TABLE"), defaultTable) || cmd.IsSet("column")) {
		s.note("warning: -table and -column apply only to databases and are ignored")
	}
}

// arguments returns the positional arguments. The first of names is required and the others are
// optional. A last name that ends in "..." allows any number of arguments.
func arguments(cmd *cli.Command, names ...string) ([]string, error) {
	args := cmd.Args().Slice()
	if err := misplacedURL(args...); err != nil {
		return nil, err
	}
	many := strings.HasSuffix(names[len(names)-1], "...")
	switch {
	case len(args) == 0 || args[0] == "":
		return nil, usageErrorf("missing %s; usage: %s", strings.TrimSuffix(names[0], "..."), usage(cmd))
	case len(args) > len(names) && !many:
		return nil, usageErrorf("unexpected argument %q; usage: %s", args[len(names)], usage(cmd))
	}
	return args, nil
}

func usage(cmd *cli.Command) string {
	text := fmt.Sprintf("%s [flags] %s", cmd.FullName(), cmd.ArgsUsage)
	if slices.ContainsFunc(cmd.Flags, func(f cli.Flag) bool { return f.Names()[0] == "queue" }) {
		text += ", or with -queue PATTERN for several queues"
	}
	return text
}

// repeatedFlags returns the flags that a suggested command needs to reach the same queues. It omits
// values that the environment supplies, and prints placeholders for the URL and the token, which can
// hold secrets.
func repeatedFlags(cmd *cli.Command) (flags string) {
	if cmd.String("url") != os.Getenv("SETTLE_URL") {
		flags = " -url URL"
	}
	if cmd.String("token") != os.Getenv("SETTLE_TOKEN") {
		flags += " -token TOKEN"
	}
	if cmd.String("management-url") != os.Getenv("SETTLE_MANAGEMENT_URL") {
		flags += " -management-url URL"
	}
	flags += repeatedScopeFlags(cmd)
	if table := cmd.String("table"); table != cmp.Or(os.Getenv("SETTLE_TABLE"), defaultTable) {
		flags += " -table " + shellQuote(table)
	}
	if name := cmd.String("subscription"); name != "" {
		flags += " -subscription " + shellQuote(name)
	}
	for _, role := range slices.Sorted(maps.Keys(cmd.StringMap("column"))) {
		flags += " -column " + shellQuote(role+"="+cmd.StringMap("column")[role])
	}
	return flags
}
