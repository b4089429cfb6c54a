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

// patience is how long a server may take to answer a question, such as how much a queue has.
const patience = 15 * time.Second

// server is where queues are, of whatever kind. What it cannot do is an error that is [errors.ErrUnsupported].
type server interface {
	// dead returns the dead letters at a place. from is the queue they came from, if that was said.
	dead(ctx context.Context, place, from string) (deadletter.Queue, error)
	// mixes reports whether the letters at a place can be of several queues and say of which, so that from leaves some out.
	mixes(place string) bool
	// messages returns the messages of a live queue. Walk needs Filter.AllowLive.
	messages(ctx context.Context, queue string) (deadletter.Queue, error)
	depth(ctx context.Context, queue, dead string) (settle.Depth, error)
	publisher(ctx context.Context, queue string) (settle.Publisher, error)
	close()
}

// open returns the server that -url leads to. It does not ask it anything.
func (s *shell) open(cmd *cli.Command) (server, error) {
	kind, address, err := parseURL(cmd.String("url"))
	if err != nil {
		return nil, err
	}
	if err := misplacedURL(cmd.String("table"), cmd.String("subscription"), cmd.String("from"), cmd.String("to"), cmd.String("dead")); err != nil {
		return nil, err
	}
	s.warnIgnored(cmd, kind)
	at, err := connect(kind, address, settings{cmd.String("token"), cmd.String("subscription"), cmd.String("table"), cmd.StringMap("column")}, s.errs)
	if t, ok := at.(*tables); ok {
		t.say = s.say
	}
	return at, err
}

// settings are the flags that a kind of server needs in addition to its address.
type settings struct {
	token, subscription, table string
	columns                    map[string]string
}

// connect returns the server that parseURL named. It dials only when the server is used.
func connect(kind, address string, with settings, logs io.Writer) (server, error) {
	// Warnings about the URL, such as an ignored parameter, are shown. Later ones would only repeat the
	// command's own error.
	level := new(slog.LevelVar)
	level.Set(slog.LevelWarn)
	defer level.Set(slog.LevelError)
	logger := panics.Logger(slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: level})))
	switch kind {
	case kindRabbit:
		return openRabbit(address, logger)
	case kindPulsar:
		return openPulsar(address, with.token, with.subscription, logger)
	}
	return openTables(kind, address, with.table, with.columns)
}

// warnIgnored names the flags that do not apply to a kind of server. The environment is exempt,
// because it may be set for another server.
func (s *shell) warnIgnored(cmd *cli.Command, kind string) {
	if kind != kindPulsar && (cmd.String("token") != os.Getenv("SETTLE_TOKEN") || cmd.IsSet("subscription")) {
		s.say("warning: -token and -subscription apply only to Pulsar and are ignored")
	}
	isBroker := kind == kindRabbit || kind == kindPulsar
	if isBroker && (cmd.String("table") != cmp.Or(os.Getenv("SETTLE_TABLE"), defaultTable) || cmd.IsSet("column")) {
		s.say("warning: -table and -column apply only to databases and are ignored")
	}
}

// arguments returns what was typed beside the flags: at least the first of names, and no more than all of them.
func arguments(cmd *cli.Command, names ...string) ([]string, error) {
	args := cmd.Args().Slice()
	if err := misplacedURL(args...); err != nil {
		return nil, err
	}
	many := strings.HasSuffix(names[len(names)-1], "...")
	switch {
	case len(args) == 0 || args[0] == "":
		return nil, misused("missing %s; usage: %s", strings.TrimSuffix(names[0], "..."), usage(cmd))
	case len(args) > len(names) && !many:
		return nil, misused("unexpected argument %q; usage: %s", args[len(names)], usage(cmd))
	}
	return args, nil
}

func usage(cmd *cli.Command) string {
	return fmt.Sprintf("%s [flags] %s", cmd.FullName(), cmd.ArgsUsage)
}

// repeated are the flags that another command needs as well, to name the same queues: what the environment does not say. A URL may have a
// password, and a token is one: a word stands in their place.
func repeated(cmd *cli.Command) (flags string) {
	if cmd.String("url") != os.Getenv("SETTLE_URL") {
		flags = " -url URL"
	}
	if cmd.String("token") != os.Getenv("SETTLE_TOKEN") {
		flags += " -token TOKEN"
	}
	if table := cmd.String("table"); table != cmp.Or(os.Getenv("SETTLE_TABLE"), defaultTable) {
		flags += " -table " + quoted(table)
	}
	if name := cmd.String("subscription"); name != "" {
		flags += " -subscription " + quoted(name)
	}
	for _, role := range slices.Sorted(maps.Keys(cmd.StringMap("column"))) {
		flags += " -column " + quoted(role+"="+cmd.StringMap("column")[role])
	}
	return flags
}
