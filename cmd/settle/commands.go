package main

import (
	"context"
	"runtime/debug"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/records"
	"github.com/settlemq/settle/sqlq/control"
)

// defaultTable is the table name that the manual uses.
const defaultTable = tableprefix.Jobs

const publishHelp = `Input may be UTF-8, or UTF-16 with a BOM, with LF or CRLF line endings. Blank lines are skipped.
A line, or a whole json input, is limited to 256 MiB. -format auto rejects binary input, a lone JSON
array, and broken or multi-line JSON. -format json compacts the bodies.

A pipe is validated ahead only until it has delivered 64 MiB, or 200 messages over more than five
seconds. The rest is validated as it arrives.

With -messages, a record may also have "delay": "5m" and "unique". Unknown fields are rejected, and
"due" is not applied. -id, -unique and -job-key take a constant only for a single message.`

// commands returns the command tree. The actions are in the files named after their commands.
func (s *shell) commands() *cli.Command {
	redrive := s.command("redrive", "redrive dead letters to their original queue", "DLQ [ID...]", s.deadSendBack, append(changeFlags(),
		&cli.StringFlag{Name: "to", Usage: "redrive to `QUEUE` instead"}))
	schema := s.command("init", "print the SQL that creates the tables, or write it as migration files", "[postgres|mysql|sqlite]", s.schema, []cli.Flag{
		&cli.StringFlag{Name: "dir", Usage: "write numbered up and down migrations to `DIR`, such as 000007_jobs_v1.up.sql"},
		&cli.StringFlag{Name: "tables", Value: appTableKinds, Usage: "one set of migrations for `LIST`: " + tableChoices + ", each with an optional =NAME and the @VERSION of an existing table"},
		&cli.StringFlag{Name: "tool", Usage: "with -dir: the file format of `TOOL`, golang-migrate (default) or goose"},
		&cli.BoolFlag{Name: "baseline", Usage: "for a new database: create each table in one step"},
	})
	publish := s.command("publish", "publish (enqueue) messages from a file or standard input", "QUEUE [FILE]", s.publish, []cli.Flag{
		&cli.StringFlag{Name: "format", Value: string(records.Auto), Usage: records.Usage},
		&cli.BoolFlag{Name: "messages", Usage: "read whole messages in JSON, as -json prints them, instead of bodies"},
		&cli.StringMapFlag{Name: "header", Usage: "set the header `NAME=VALUE` on every message (repeatable)"},
		&cli.StringFlag{Name: "key", Usage: "set the ordering `KEY` of every message"},
		&cli.StringFlag{Name: "type", Usage: "set the `TYPE` of every message, such as order.created"},
		&cli.StringFlag{Name: "id", Usage: "set the message `ID`; {.field} inserts a field of a JSON body"},
		&cli.StringFlag{Name: "unique", Usage: "databases: skip a message if one with this `KEY` is pending; {.field} inserts a field of a JSON body"},
		&cli.StringFlag{Name: "job-key", Usage: "databases: like -unique, for the `KEY` that job.Unique takes; needs -type"},
		&cli.DurationFlag{Name: "delay", Usage: "delay delivery by `DURATION`, such as 30s"},
		&cli.IntFlag{Name: "skip", Usage: "skip the first `N` lines (messages, with -format json) to resume an earlier run"},
		&cli.BoolFlag{Name: "dry-run", Usage: "validate the input and show the first messages; publish nothing"},
	})
	publish.Description = publishHelp
	return &cli.Command{
		Name:  "settle",
		Usage: "inspect, pause and limit queues, browse jobs, publish messages and redrive dead letters",
		Description: "Set the server once:   export SETTLE_URL=amqp://user:password@host:5672/\n" +
			"List dead letters:     settle dead list orders.dead\n" +
			"Redrive some of them:  settle dead redrive -cause timeout orders.dead\n" +
			"Browse a database:     settle -url postgres://user@host/shop ui",
		Version: version(),
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "url", Sources: cli.EnvVars("SETTLE_URL"), HideDefault: true,
				Usage: "server `URL`: " + urlForms,
			},
			&cli.StringFlag{Name: "management-url", Sources: cli.EnvVars("SETTLE_MANAGEMENT_URL"), HideDefault: true, Usage: "RabbitMQ: `URL` of the management API, to check policies"},
			&cli.StringFlag{Name: "token", Sources: cli.EnvVars("SETTLE_TOKEN"), HideDefault: true, Usage: "Pulsar, Kafka: authentication `TOKEN`"},
			&cli.StringFlag{Name: "subscription", Usage: "Pulsar, Kafka: `NAME` of the subscription or consumer group"},
			&cli.StringFlag{
				Name: "table-prefix", Sources: cli.EnvVars("SETTLE_TABLE_PREFIX"),
				Usage: "databases: `PREFIX` of a service's tables, as in app.Config.TablePrefix",
			},
			&cli.StringFlag{
				Name: "schema", Sources: cli.EnvVars("SETTLE_SCHEMA"),
				Usage: "databases: `SCHEMA` of a service's tables, as in app.Config.Table.Schema",
			},
			&cli.StringFlag{Name: "table", Value: defaultTable, Sources: cli.EnvVars("SETTLE_TABLE"), Usage: "databases: queue `TABLE`, or SCHEMA.TABLE"},
			&cli.StringMapFlag{
				Name:  "column",
				Usage: "databases: custom column name as `FIELD=NAME`, such as Payload=body (fields of sqlq.Table; repeatable)",
			},
			&cli.StringFlag{
				Name: "control-url", Sources: cli.EnvVars("SETTLE_CONTROL_URL"), HideDefault: true,
				Usage: "status, pauses and limits: database `URL` of the control table (default: -url)",
			},
			&cli.StringFlag{
				Name: "control-table", Value: control.DefaultTable, Sources: cli.EnvVars("SETTLE_CONTROL_TABLE"),
				Usage: "status, pauses and limits: control `TABLE`, or SCHEMA.TABLE",
			},
			&cli.BoolFlag{Name: "json", Usage: "print JSON, one value per line"},
			&cli.BoolFlag{Name: "allow-unknown", Usage: "accept a queue name that the server does not know, such as a new or empty queue"},
		},
		HideHelpCommand:       true, // a queue may have that name
		EnableShellCompletion: true,
		Writer:                s.out,
		ErrWriter:             s.errs,
		ExitErrHandler:        func(context.Context, *cli.Command, error) {}, // run reports errors and sets the exit code
		Before:                s.parseShared,
		Action:                s.group,
		OnUsageError:          onUsageError,
		Commands: []*cli.Command{
			s.statusCommand(),
			s.command("workers", "list the processes that consume queues", "", s.workers, nil),
			s.command("queues", "list the queues of a queue table, with their job counts per state", "", s.queues, nil),
			s.jobsCommand(),
			s.batchesCommand(),
			s.partitionsCommand(),
			s.command("dead", "list, search, edit, redrive and delete the messages of a dead-letter queue (DLQ)", "", s.group, nil,
				s.command("list", "list dead letters, grouped by cause or one per row", "DLQ", s.deadList, append(selectionFlags(),
					&cli.BoolFlag{Name: "each", Usage: "print one row per dead letter, in pages; -text implies it"},
					&cli.BoolFlag{Name: "newest", Usage: "with -each: list the newest first"},
					&cli.IntFlag{Name: "limit", Value: 20, Usage: "with -each: list at most `N`; 0 lists all"},
					&cli.StringFlag{Name: "after", Usage: "with -each: start after the dead letter `ID`"}, timeoutFlag(deadSearchTime))),
				s.command("show", "print one dead letter with its headers and body", "DLQ ID", s.deadShow, []cli.Flag{
					fromFlag(), allowLiveFlag(), allowLossFlag(),
					&cli.BoolFlag{Name: "raw", Usage: "print only the body, whole and unchanged"},
				}),
				redrive,
				s.command("edit", "redrive one dead letter with a new body, from FILE, - (standard input), -body or $EDITOR", "DLQ ID [FILE]", s.deadEdit, []cli.Flag{
					&cli.StringFlag{Name: "body", Usage: "use `TEXT` as the new body"},
					&cli.StringFlag{Name: "to", Usage: "redrive to `QUEUE` instead of the original queue"},
					&cli.BoolFlag{Name: "force", Usage: "accept an empty body, or one that is no longer JSON"},
					&cli.BoolFlag{Name: "dry-run", Usage: "check the new body; change nothing"},
					fromFlag(), allowLiveFlag(), allowLossFlag(), yesFlag(),
				}),
				s.command("delete", "delete dead letters permanently, after confirmation", "DLQ [ID...]", s.deadDelete, append(changeFlags(), yesFlag()))),
			s.command("depth", "print the message counts of queues and the age of the next message", "QUEUE...", s.depth, []cli.Flag{
				&cli.StringFlag{Name: "dead", Usage: "count the dead letters in `DLQ` (default: QUEUE.dead, or else the subscription's own topic)"},
			}),
			s.command("tail", "print messages without consuming them", "QUEUE", s.tail, []cli.Flag{
				&cli.IntFlag{Name: "limit", Aliases: []string{"n"}, Value: 10, Usage: "print at most `N` messages"},
				&cli.BoolFlag{Name: "follow", Aliases: []string{"f"}, Usage: "keep printing new messages until interrupted"},
				allowLossFlag(),
			}),
			publish,
			s.command("pause", "pause queues, or one key of them, in all processes", "QUEUE...", s.pause, keyFlags("pause",
				&cli.DurationFlag{Name: "for", HideDefault: true, Usage: "resume automatically after `DURATION`, such as 30m"},
				&cli.StringFlag{Name: "until", Usage: "resume automatically at `TIME`, such as 2026-12-17T03:00:00Z"},
				queueFlag(), dryRunFlag(), outerSpacesFlag(),
			)),
			s.command("resume", "resume paused queues, or one key of them, in all processes", "QUEUE...", s.resume,
				keyFlags("resume", queueFlag(), dryRunFlag())),
			s.limitsCommand(),
			s.command("outbox", "print the backlog of outboxes", "[TABLE...]", s.outbox, nil),
			s.command("schedules", "print the last and next run of each periodic job that the code defines, or pause one", "[TABLE...]", s.scheduleEntries, scheduleFlags()),
			s.storedSchedulesCommand(),
			s.command("ui", "serve the web UI for a database or a broker on this machine, without a running service", "[BROKER-QUEUE...]", s.ui, []cli.Flag{
				&cli.StringFlag{Name: "listen", Value: "127.0.0.1:8080", Usage: "listen on the loopback `ADDRESS`"},
				&cli.StringFlag{Name: "ui-token", Sources: cli.EnvVars("SETTLE_UI_TOKEN"), HideDefault: true, Usage: "use `TOKEN` in the link, instead of a random one"},
				&cli.StringFlag{Name: "auth-proxy", Sources: cli.EnvVars("SETTLE_UI_AUTH_PROXY"), Usage: "require no token, because the proxy at `URL` authenticates"},
				&cli.BoolFlag{Name: "read-only", Usage: "reject every change"},
				&cli.StringSliceFlag{Name: "outbox", Usage: "also show the outbox `TABLE`, such as one in another schema (repeatable)"},
				&cli.StringSliceFlag{Name: "schedules", Usage: "also show the schedule `TABLE` (repeatable)"},
			}),
			s.command("migrate", "create the tables, or add the columns and indexes that they lack", "", s.migrate, []cli.Flag{
				&cli.StringFlag{Name: "tables", Value: appTableKinds, Usage: "migrate `LIST`: " + tableChoices + ", each with an optional =NAME"},
			}),
			schema,
			s.definitionsCommand(),
		},
	}
}

// command builds a subcommand. An invalid flag prints a one-line error instead of the help page.
func (s *shell) command(name, usage, args string, action cli.ActionFunc, flags []cli.Flag, below ...*cli.Command) *cli.Command {
	return &cli.Command{
		Name: name, Usage: usage, ArgsUsage: args, Before: s.parseShared, Action: action, Flags: flags, Commands: below,
		OnUsageError: onUsageError, DisableSliceFlagSeparator: true, // a header value may contain a comma
	}
}

func onUsageError(_ context.Context, cmd *cli.Command, err error, _ bool) error {
	return usageErrorf("%w; see %s -help", err, cmd.FullName())
}

// group is the action of a command that only has subcommands. It also implements "help COMMAND".
func (s *shell) group(_ context.Context, cmd *cli.Command) error {
	path := cmd.Path()
	names := cmd.Args().Slice()
	if cmd.Args().First() == "help" {
		names = names[1:]
	}
	for _, name := range names {
		if cmd = cmd.Command(name); cmd == nil {
			return usageErrorf("unknown command %q; see %s -help", name, strings.Join(path, " "))
		}
		path = append(path, name)
	}
	return s.commands().Run(context.Background(), append(path, "-help")) // the action's context would make it a subcommand
}

// selectionFlags returns the flags that select dead letters.
func selectionFlags() []cli.Flag {
	return append([]cli.Flag{
		&cli.StringFlag{Name: "cause", Usage: "select causes that contain `TEXT`; … matches anything"},
		&cli.StringFlag{Name: "cause-id", Usage: "select exactly the row of settle dead list that has this `ID`"},
		fromFlag(),
		&cli.StringFlag{Name: "since", Usage: "select those dead-lettered at or after `TIME`: 2026-12-17T03:00:00Z, or 2h for two hours ago"},
		&cli.StringFlag{Name: "until", Usage: "select those dead-lettered before `TIME`"},
		queueFlag(),
		allowLiveFlag(),
		allowLossFlag(),
	}, searchFlags()...)
}

// changeFlags returns the flags of the commands that change dead letters.
func changeFlags() []cli.Flag {
	return append(selectionFlags(),
		&cli.BoolFlag{Name: "all", Usage: "select all dead letters"},
		&cli.BoolFlag{Name: "dry-run", Usage: "count the selected dead letters; change nothing"})
}

func fromFlag() cli.Flag {
	return &cli.StringFlag{Name: "from", Usage: "select those that came from `QUEUE`; also the queue of the rows that record none"}
}

func allowLiveFlag() cli.Flag {
	return &cli.BoolFlag{Name: "allow-live", Usage: "treat the messages of a live queue as dead letters"}
}

func allowLossFlag() cli.Flag {
	return &cli.BoolFlag{Name: "allow-loss", Usage: "proceed although the server could lose or overwrite data as a result"}
}

// parseTimeFlag parses an RFC 3339 time, or a duration that means that long ago.
func parseTimeFlag(flag, text string) (time.Time, error) {
	if text == "" {
		return time.Time{}, nil
	}
	// A negative age would be in the future, and -until would select everything.
	if ago, err := time.ParseDuration(text); err == nil && ago >= 0 {
		return time.Now().Add(-ago), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil || at.IsZero() { // the zero time would set no bound
		return at, usageErrorf("invalid -%s %q; write 2026-12-17T03:00:00Z, or 2h for two hours ago", flag, text)
	}
	return at, nil
}

func version() string {
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version != "" {
		return info.Main.Version
	}
	return "(devel)"
}
