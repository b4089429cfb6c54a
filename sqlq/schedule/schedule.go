// Package schedule publishes messages at set times: each time once, however many processes run it, whatever their clocks
// say, and without one that leads the others.
//
//	scheduler := &schedule.Scheduler{DB: db, Entries: []schedule.Entry{{
//		Name: "invoices",
//		When: schedule.Cron("30 6 * * mon-fri", "Europe/Berlin"),
//		To:   invoices, // a queue table, or an outbox for RabbitMQ and Pulsar
//		Message: func(at time.Time) settle.Message {
//			return settle.Message{Body: []byte(at.Format(time.DateOnly))}
//		},
//	}}}
//	err := scheduler.CreateTable(ctx)
//	err = scheduler.Run(ctx) // beside Runtime.Run, until ctx ends
//
// A table has the last time of each entry. Who moves it on publishes, in the same transaction: both are committed, or neither is.
package schedule

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/panics"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// DB is what postgres.Open, mysql.Open and sqlite.Open return.
type DB interface{ Database() *engine.Database }

// Target takes messages in a transaction of its database: the queues of postgres, mysql and sqlite, and [outbox.Box].
//
// [outbox.Box]: https://pkg.go.dev/github.com/settlemq/settle/sqlq/outbox#Box
type Target interface {
	PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error
	Wake()
}

// Entry is a message that is published again and again.
type Entry struct {
	// Name tells entries apart, in all processes. With other times an entry is a new one: it begins when it is first run.
	Name string
	// When says at which times: [Cron], [Every] or your own.
	When When
	// To is where the message goes. It must be of the scheduler's DB, whose transaction it is published in.
	To Target
	// Message makes the message of a time. It may be called while that of another entry is. With a Unique key there is none while the last one waits or is in work.
	Message func(at time.Time) settle.Message
	// Missed says what becomes of times at which nobody ran.
	Missed Missed
}

// Scheduler publishes the messages of its entries. Its fields are set before it runs; any number of processes may run the same entries.
type Scheduler struct {
	DB      DB
	Entries []Entry
	// Table is the one with the last time of each entry. Default "schedules". Each service has its own: two whose entries have the same Name and When
	// would take each other's times.
	Table string
	// TableSchema is the schema, or database, that it is in. Empty: where the connection looks first.
	TableSchema string
	// StartTimeout is how long Run tries to reach the database. Default 30 s.
	StartTimeout time.Duration
	// Logger defaults to slog.Default().
	Logger *slog.Logger
}

const (
	defaultTable = "schedules"
	defaultStart = 30 * time.Second
	maxName      = 255 // characters, of the name and the times together
)

// settings checks the fields and fills in the defaults.
func (s *Scheduler) settings() (*running, error) {
	r := &running{Scheduler: *s, patience: defaultPatience, hold: defaultHold, room: make(chan struct{}, sideBySide)}
	if r.Table == "" {
		r.Table = defaultTable
	}
	r.name = fmt.Sprintf("schedule: table %q", r.Table)
	refuse := func(setting, reason, fix string) (*running, error) {
		return nil, &settle.ConfigError{Source: r.name, Setting: setting, Reason: reason, Fix: fix}
	}
	switch {
	case s.DB == nil || s.DB.Database() == nil:
		return refuse("DB", "it is nil", "set it to what postgres.Open, mysql.Open or sqlite.Open returned")
	case s.StartTimeout < 0:
		return refuse("StartTimeout", fmt.Sprintf("%v is negative", s.StartTimeout), "use zero for the default, or a positive value")
	}
	if r.StartTimeout == 0 {
		r.StartTimeout = defaultStart
	}
	if r.Logger == nil {
		r.Logger = slog.Default()
	}
	r.Logger = panics.Logger(r.Logger)
	r.db = s.DB.Database()
	r.clock = r.databaseTime
	seen := make(map[string]bool, len(s.Entries))
	for i := range s.Entries {
		e := &s.Entries[i]
		at := fmt.Sprintf("Entries[%d]", i)
		switch {
		case e.Name == "":
			return refuse(at+".Name", "it is empty", "name the entry")
		case seen[strings.ToLower(e.Name)]:
			return refuse(at+".Name", fmt.Sprintf("another entry is called %q", e.Name), "give each a name of its own, that differs in more than case")
		case e.When == nil:
			return refuse(at+".When", "it is nil", "use Cron or Every")
		case e.To == nil:
			return refuse(at+".To", "it is nil", "set it to a queue or an outbox")
		case e.Message == nil:
			return refuse(at+".Message", "it is nil", "set it to what makes the message of a time")
		case e.Missed < MissedLast || e.Missed > MissedNone:
			return refuse(at+".Missed", fmt.Sprintf("%d is none of this package's", e.Missed), "use MissedLast, MissedAll or MissedNone")
		}
		if to, ok := e.To.(DB); ok && to.Database() != r.db {
			return refuse(at+".To", "it belongs to another database than the scheduler's DB", "make both of the same one, or use a scheduler for each")
		}
		if err := wrong(e.When); err != nil {
			return refuse(at+".When", fmt.Sprintf("%q: %v", e.When, err), "correct it")
		}
		p := &plan{Entry: *e, id: idOf(e)}
		if len([]rune(p.id)) > maxName || strings.ContainsRune(p.id, 0) {
			return refuse(at+".Name", fmt.Sprintf("with its times it is longer than %d characters, or holds a NUL byte", maxName), "shorten it")
		}
		seen[strings.ToLower(e.Name)] = true
		r.plans = append(r.plans, p)
	}
	return r, nil
}

// separator stands between the name and the times in the id of a row.
const separator = ": "

// idOf returns the id of an entry's row. Released versions use the same id, so it must not change.
func idOf(e *Entry) string { return escape(e.Name + separator + e.When.String()) }

// escape returns text in lower-case ASCII, which every collation compares alike.
func escape(text string) string {
	ascii := strconv.QuoteToASCII(strings.ToLower(text))
	return ascii[1 : len(ascii)-1]
}

// Run publishes until ctx ends, and returns nil then. It returns an error if it cannot begin: a [*settle.ConfigError] at once, any other
// after StartTimeout. Once it has begun nothing that the database answers ends it.
func (s *Scheduler) Run(ctx context.Context) error {
	r, err := s.settings()
	if err != nil {
		return err
	}
	return r.run(ctx)
}

// Schema returns the SQL that makes the table if it is missing, for those who migrate by other means.
func (s *Scheduler) Schema() string {
	r, err := s.settings()
	if err != nil {
		return ""
	}
	return r.create() + ";\n"
}

// Migrations are the steps in which the table came to be what CreateTable makes, for those who migrate by a tool: one, so far.
func (s *Scheduler) Migrations() sqlq.Migrations {
	r, err := s.settings()
	if err != nil {
		return nil
	}
	return sqlq.Migrations{{Version: 1, Name: r.Table, Up: []string{r.create()}, Down: []string{"DROP TABLE " + r.ref()}}}
}

// CreateTable makes the table if it is missing. One that is there takes no right to create any, and is refused if it is for something else.
func (s *Scheduler) CreateTable(ctx context.Context) error {
	r, err := s.settings()
	if err != nil {
		return err
	}
	return r.explain("creating the table", r.db.Commit(ctx, func(ex engine.Execer) error {
		there, err := r.db.Dialect.Found(ctx, ex, r.TableSchema, r.Table)
		switch {
		case err != nil:
			return err
		case len(there) > 0: // there is no need for the right to make one
			return r.look(ctx, ex)
		}
		_, err = ex.Exec(ctx, r.create())
		return err
	}))
}

// explain names the table, and what to do, in an error of the database.
func (r *running) explain(doing string, err error) error {
	var config *settle.ConfigError
	if err == nil || errors.As(err, &config) {
		return err
	}
	return r.db.Dialect.Explain(r.name, fmt.Errorf("%s: %w", doing, err))
}
