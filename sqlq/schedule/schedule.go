// Package schedule enqueues periodic jobs on a cron schedule or at fixed intervals. Each instant is
// published once per entry name, however many processes run the scheduler. There is no leader
// election.
//
// An app with a database runs a scheduler:
//
//	a := app.New(db, app.Config{})
//	invoices := a.Queue("invoices", 4) // for a broker, schedule to an outbox instead
//	a.Schedule("invoices", schedule.Cron("30 6 * * mon-fri", "Europe/Berlin"), invoices, SendInvoices.Periodic(nil))
//	err := a.Migrate(ctx)
//	err = a.Run(ctx)
//
// For more settings, pass an [Entry] to a.Scheduler.Add. Without the app, create a [Scheduler] and its
// table, and pass it to Runtime.Add.
//
// A table stores the last instant of each entry. A scheduler advances that instant and publishes
// the message in one transaction, so a crash neither skips nor repeats a run. The database's clock
// decides what is due.
//
// [Cron] and [Every] define the instants. [Missed] selects what happens to instants that passed
// while no scheduler was running. [Scheduler.Pause] stops an entry in every process.
//
// # Special cases
//
// To share one run per hour with other code that enqueues the job, combine Every(time.Hour) with
// job.UniquePer(key, time.Hour) in Periodic. A custom Message must also pass job.At with the instant.
// Use UniquePer only with [Every] and an interval that divides 24 hours. Its periods are in UTC, so a
// daily cron schedule can lose a run to daylight saving time or to RunNow.
//
// If an entry's times are changed back, as in a rollback, an instant that is still ahead always runs. A
// move from 7:00 to 6:00 and a rollback at 6:30 thus give two runs. After a move from 6:00 to 7:00 and
// a rollback at 8:00, that day's job has run once.
//
// To repeat a run, write an earlier RFC 3339 time to last_at in every row of the schedule table that
// begins with the entry's name.
//
// A stored schedule waits while an open transaction has enqueued its unique key. On MySQL and MariaDB,
// so can those with neighbouring keys. On SQLite, an open write transaction delays all schedules. A
// transaction with [Store.In] can end in a deadlock or a serialization error: at REPEATABLE READ if the
// schedule has run since the snapshot, and on MySQL and MariaDB if several transactions change one
// name.
package schedule

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/symptom"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// DB is a database returned by postgres.Open, mysql.Open or sqlite.Open.
type DB interface{ Database() *engine.Database }

// Target publishes messages in a transaction of its database. The queues of postgres, mysql and
// sqlite implement it, and so does [github.com/settlemq/settle/sqlq/outbox.Box].
//
// The result of a broker's Jobs method is a Target too, but cannot join the transaction. A failure
// before the commit can therefore repeat a run. All its copies have one Message.ID, unless a custom
// Target wraps the broker's.
//
// If a custom Target keeps a result of tx open, or calls its Native method, a database server ends the
// transaction after about 10 s without a statement.
type Target interface {
	PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error
	Wake()
}

// Entry is one periodic job.
type Entry struct {
	// Name identifies the entry across processes and releases. It is case-insensitive.
	Name string
	// When defines the instants: [Cron], [Every] or a custom implementation. A new entry, or one
	// whose instants have changed, starts when it first runs and has no backlog.
	When When
	// To receives the messages. A table or an outbox must belong to the scheduler's DB.
	To Target
	// Message builds the message for an instant. It may run concurrently with other entries, and
	// more than once per instant. Give the message a Unique key to skip instants while the previous
	// job is waiting or running. Skipped instants are logged, at most once an hour.
	//
	// Add and Run reject a fixed key whose Unique.For lasts until the next instant, except that of
	// job.UniquePer. To find one and to learn the job's type, the first of them calls Message with the
	// current time, and with future instants if that message has such a key. These messages are discarded.
	Message func(at time.Time) settle.Message
	// Missed selects what happens to instants that were missed. The default is MissedLast.
	Missed Missed
	// RunOnStart also publishes a message when the scheduler starts, or when the entry is added to a
	// running one. Message gets the database's current time. Processes that start within a minute
	// after that run publish no other. If an instant is due at the start, it counts as that run.
	//
	// The run is skipped while the job of an earlier start is unfinished, provided that To supports
	// unique keys. If that job waits for a retry in a queue table, it
	// becomes due and repeats its last attempt, with the same Delivery.Attempt. Starts therefore use up
	// none of its attempts. A sleep or a delay is left alone. A message's own Unique key replaces both
	// rules. In an outbox, a job is finished once its record is done.
	RunOnStart bool
}

// Scheduler publishes the messages of its entries. Set its fields before calling Run, and then change
// the entries only with Add and Remove. Any number of processes may run the same entries.
type Scheduler struct {
	DB      DB
	Entries []Entry
	// Table stores the last instant of each entry. The default is "schedules". Entries with the same
	// Name share their instants if either process enqueues or handles the other's job type, also under a
	// former name. Entries whose messages have no type share by Name.
	Table string
	// TableSchema is the table's schema or database. If it is empty, the connection's default
	// applies.
	TableSchema string
	// StartTimeout is how long Run waits for the database at start. The default is 30 s.
	StartTimeout time.Duration
	// Logger defaults to the Logger of the runtime that runs the scheduler, or slog.Default().
	Logger *slog.Logger

	mu      sync.Mutex // guards Entries, the fields below and the entries of the runners
	runners []*runner  // one for each call of Serve; their entries match Entries
	changed bool       // Add or Remove has changed Entries

	samples sync.Map // from an entry's name to its sample
}

const (
	defaultTable = tableprefix.Schedules
	defaultStart = 30 * time.Second
	maxName      = 255 // characters in a row's id
)

// settings checks the fields and fills in the defaults.
func (s *Scheduler) settings() (*runner, error) {
	s.mu.Lock()
	entries := s.Entries
	s.mu.Unlock()
	return s.settingsWith(entries)
}

// settingsWith is like settings for the given entries.
func (s *Scheduler) settingsWith(entries []Entry) (*runner, error) {
	r := &runner{
		Table: cmp.Or(s.Table, defaultTable), StartTimeout: cmp.Or(s.StartTimeout, defaultStart), Logger: logs.OrInherited(s.Logger),
		mu: &s.mu, samples: &s.samples, lockTimeout: defaultLockTimeout, pollWait: defaultPollWait,
		tokens: make(chan struct{}, maxConcurrent), groups: make(chan struct{}, maxStartGroups), wake: make(chan struct{}, 1), report: func(error) {},
	}
	r.table = table.Table{Schema: s.TableSchema, Name: r.Table, Source: s.Name(), Kind: "schedule", Columns: []string{"entry", "last_at"}}
	refuse := func(setting, reason, fix string) (*runner, error) {
		return nil, r.table.Reject(setting, reason, fix)
	}
	switch {
	case s.DB == nil || s.DB.Database() == nil:
		return refuse("DB", "must not be nil", "set it to the result of postgres.Open, mysql.Open or sqlite.Open")
	case s.StartTimeout < 0:
		return refuse("StartTimeout", fmt.Sprintf("%v is negative", s.StartTimeout), "use zero for the default, or a positive value")
	}
	r.table.DB = s.DB.Database()
	r.clock = r.databaseTime
	seen := make(map[string]bool, len(entries))
	for i := range entries {
		e := &entries[i]
		at := fmt.Sprintf("Entries[%d]", i)
		switch {
		case e.Name == "":
			return refuse(at+".Name", "must not be empty", "name the entry")
		case seen[strings.ToLower(e.Name)]:
			return refuse(at+".Name", fmt.Sprintf("duplicate entry name %q", e.Name), "use names that differ in more than case")
		case e.When == nil:
			return refuse(at+".When", "must not be nil", "use Cron or Every")
		case e.To == nil:
			return refuse(at+".To", "must not be nil", "set it to a queue or an outbox")
		case e.Message == nil:
			return refuse(at+".Message", "must not be nil", "set it to a function that builds the message")
		case e.Missed < MissedLast || e.Missed > MissedNone:
			return refuse(at+".Missed", fmt.Sprintf("unknown value %d", e.Missed), "use MissedLast, MissedAll or MissedNone")
		}
		if to, ok := e.To.(DB); ok && to.Database() != r.table.DB {
			return refuse(at+".To", "belongs to a different database than Scheduler.DB", "use the same DB value, or one scheduler per database")
		}
		if invalid, ok := errors.AsType[*FieldError](validateWhen(e.When)); ok {
			return refuse(at+".When", fmt.Sprintf("%q: %s", e.When, invalid.Reason), invalid.Fix)
		}
		p := &entryState{Entry: *e, id: idOf(e)}
		if len([]rune(p.id)) > maxName || e.RunOnStart && len(startID(e)) > maxName || strings.ContainsRune(p.id, 0) {
			return refuse(at+".Name", fmt.Sprintf("together with When it exceeds %d characters, or contains a NUL byte", maxName), "shorten the name")
		}
		seen[strings.ToLower(e.Name)] = true
		r.entries = append(r.entries, p)
	}
	return r, nil
}

// separator separates the name from the When in a row's id.
const separator = ": "

// idOf returns the id of an entry's row. It is stored, so it must not change.
func idOf(e *Entry) string { return escape(e.Name + separator + e.When.String()) }

// escape returns text in lower-case ASCII, which every collation compares alike.
func escape(text string) string {
	ascii := strconv.QuoteToASCII(strings.ToLower(text))
	return ascii[1 : len(ascii)-1]
}

const digestLength = 16

// digest returns a short name for text. The result is stored, so it must not change.
func digest(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])[:digestLength]
}

// Run publishes until ctx ends and then returns nil. It returns an error only if it cannot start: a
// [*settle.ConfigError] immediately, and any other error after StartTimeout. Later errors are
// logged and retried.
//
// To start and stop the scheduler with a runtime and include it in its health, pass it to
// [settle.Runtime.Add] instead.
func (s *Scheduler) Run(ctx context.Context) error { return s.Serve(ctx, func(error) {}) }

var _ settle.Service = (*Scheduler)(nil)

// Name implements [settle.Service].
func (s *Scheduler) Name() string {
	return fmt.Sprintf("schedule: table %q", cmp.Or(s.Table, defaultTable))
}

// Serve implements [settle.Service]. It is like Run, and reports an error while the database is
// unavailable or an entry cannot be published. After a successful start, only an unreachable database
// fails [settle.Runtime.Ready].
func (s *Scheduler) Serve(ctx context.Context, report func(error)) error {
	r, err := s.join()
	if err != nil {
		return err
	}
	defer s.leave(r)
	logs.Inherit(ctx, r.Logger)
	r.report = report
	ctx, stop := context.WithCancel(ctx)
	var reporting sync.WaitGroup
	defer reporting.Wait()
	defer stop()
	if symptom.Runtime(ctx) != nil {
		reporting.Go(func() { s.reportProblems(ctx, r.table.DB, r.Logger) })
	}
	return r.run(ctx)
}

// Schema returns the SQL that CreateTable runs. It is empty if the scheduler's settings are
// invalid.
func (s *Scheduler) Schema() string {
	r, err := s.settings()
	if err != nil {
		return ""
	}
	return r.create() + ";\n"
}

// Migrations returns the table's schema as versioned steps for a migration tool.
func (s *Scheduler) Migrations() sqlq.Migrations {
	r, err := s.settings()
	if err != nil && s.DB == nil {
		return database.NoMigrations(nil, err)
	}
	if err != nil {
		return database.NoMigrations(s.DB.Database(), err)
	}
	return r.table.Migrations(r.create())
}

// CreateTable creates the table if it is missing. If it exists, CreateTable needs no CREATE
// privilege and only checks its columns.
func (s *Scheduler) CreateTable(ctx context.Context) error {
	r, err := s.settings()
	if err != nil {
		return err
	}
	return r.table.Create(ctx, func(driver.Execer) ([]string, error) { return []string{r.create()}, nil })
}
