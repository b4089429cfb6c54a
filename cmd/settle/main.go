// Command settle inspects queues, publishes messages, manages dead letters, and pauses and limits
// queues, on RabbitMQ, Kafka, Pulsar, PostgreSQL, MySQL, MariaDB and SQLite. For queue tables it also
// browses and changes jobs, in the terminal or in a web UI.
//
//	export SETTLE_URL=amqp://user:password@localhost:5672/
//	settle dead list orders.dead                      # dead letters, grouped by cause
//	settle dead redrive -cause timeout orders.dead    # after the cause is fixed
//
// docs/command-line.md describes every command. The exit codes are:
//
//	0    success
//	1    the server is unavailable or returned an error
//	2    invalid arguments, configuration or input; the error names the fix
//	3    partial success; each failed message is listed with its reason, or a search stopped early
//	4    a requested message or limit was not found
//	5    status -check found something that needs attention
//	130  interrupted
//
// # Names
//
// Different values for one flag are an error, unless its help says "repeatable". Put -- before an
// argument that begins with a dash. A leading "mysql:" or "mariadb:" in a URL is always the scheme.
//
// The control name jobs/emails implies -table jobs, unless a queue has that very name, and
// orders/billing implies -subscription billing. For the dead commands, a control name means the queue's
// dead-letter queue, except on RabbitMQ. On Kafka and Pulsar without a control table, that is
// orders.dead if this topic exists, and otherwise the app's topic. The queues, jobs and ui commands
// find a dead-letter table named TABLE_dead by themselves.
//
// For pause and resume, a pattern selects among the queues that "settle limits" lists. Write a control
// name, such as billing_jobs/tenant-*, for the queues of another table. In -tables, a name such as
// outbox=events gets the -schema but no -table-prefix. A placeholder of publish copies a number as it
// is written, so 10031 and 10031.0 give different keys.
//
// # Searches
//
// A search of several queues reads the table once and lists the highest row id first, unless -state
// names other jobs than completed ones.
//
// # Fields of -json
//
//   - status prints the lists attention, queues and unchecked.
//   - A dry run reports its count as matched, and a change lists its skipped_groups.
//   - A change of dead letters counts the unconfirmed ones as unknown, and lists them as unknowns.
//   - jobs cancel lists the matching jobs that it leaves as unfinished.
//   - A job has max_attempts if a worker has reported the limit. A search across queues gives its queue
//     as from.
//   - jobs show and dead show add waits, undelivered_signals, children and parent. jobs signal prints sent
//     and repeated. A redrive lists the finished_batches that will not notice it.
//   - A schedule has last_job, skipped, skip_reason, run_skipped and blocked. The state of its last job
//     needs the SELECT privilege on the queue table.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/term"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
)

// The exit codes, as documented in the package comment.
const (
	exitOK          = 0
	exitFailed      = 1
	exitUsage       = 2
	exitPartial     = 3
	exitNotFound    = 4
	exitAttention   = 5
	exitInterrupted = 130
)

// shell holds the streams of one run, and the flags that its commands share. The commands are its methods.
type shell struct {
	in           io.Reader
	out, errs    io.Writer
	interactive  bool          // in is a terminal, so the user can answer questions
	showProgress bool          // errs is a terminal
	searchStep   time.Duration // how often a search prints its matches and progress; 0 means barAfter

	target
	confirmation
	args arguments
	json bool // print JSON instead of text

	skippedGroups []string // that a pattern has matched, but not covered
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // a second signal ends the process immediately
	isTerminal := func(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }
	s := &shell{in: os.Stdin, out: os.Stdout, errs: os.Stderr, showProgress: isTerminal(os.Stderr)}
	s.interactive = s.showProgress && isTerminal(os.Stdin)
	os.Exit(s.run(ctx, os.Args))
}

// run runs a command and returns its exit code.
func (s *shell) run(ctx context.Context, args []string) int {
	root := s.commands()
	rejectRepeats(root)
	err := root.Run(ctx, args)
	if err == nil && len(s.skippedGroups) > 0 {
		err = partialError(count(len(s.skippedGroups), "group was", "groups were") + " skipped")
	}
	if err != nil {
		s.note("settle: %s", redact(err.Error(), args[1:]))
	}
	return exitCode(ctx, err)
}

// usageError reports invalid arguments, flags or input.
type usageError struct{ error }

func (e *usageError) Unwrap() error { return e.error }

func usageErrorf(format string, args ...any) error { return &usageError{fmt.Errorf(format, args...)} }

// partialError reports that a command succeeded only in part.
type partialError string

func (e partialError) Error() string { return string(e) }

func exitCode(ctx context.Context, err error) int {
	var config *settle.ConfigError
	switch {
	case err == nil:
		return exitOK
	case ctx.Err() != nil:
		return exitInterrupted
	case errors.As(err, new(*usageError)), errors.Is(err, errors.ErrUnsupported), errors.As(err, &config) && !config.Transient:
		return exitUsage
	case errors.Is(err, deadletter.ErrNotFound), errors.Is(err, sqlq.ErrNotFound), errors.Is(err, control.ErrNoLimit), errors.Is(err, batch.ErrNotFound),
		errors.Is(err, kafka.ErrRecordNotFound):
		return exitNotFound
	case errors.Is(err, errAttention):
		return exitAttention
	case errors.As(err, new(partialError)):
		return exitPartial
	}
	return exitFailed
}
