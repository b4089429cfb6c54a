package simulation

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// This file runs apps across a step of the database's clock.

// A clockTrial is the script of such a test. Only before and after are required.
type clockTrial struct {
	config    app.Config
	options   []app.Option               // of the queue
	setUp     func(*clockSite, *testApp) // for each process
	before    func(*clockSite)
	after     func(*clockSite) // after the step
	corrected func(*clockSite) // after the opposite step

	needsServer bool // a handler runs during the step
}

type testApp = app.App[*engine.Queue]

// A task is the argument of namedJob.
type task struct {
	Name  string
	Lasts time.Duration // unless it has crashed before
}

var namedJob = job.Define[task]("named", job.Timeout(2*time.Hour))

// run runs the trial on every database, with a step of an hour in each direction.
func (trial clockTrial) run(t *testing.T) {
	services.Extended(t)
	for _, kind := range []string{sqltest.SQLite, sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		for direction, step := range map[string]time.Duration{"back": -time.Hour, "forward": time.Hour} {
			t.Run(kind+"/"+direction, func(t *testing.T) {
				sqltest.LongOnMariaDB.Declare(t, kind)
				if kind == sqltest.SQLite && trial.needsServer {
					t.Skip("nothing runs across a reboot")
				}
				t.Parallel()
				s := &clockSite{trial: trial, kind: kind, back: step < 0, starts: make(map[string]int)}
				if dsn := sqltest.NewDatabase(t, kind); kind == sqltest.SQLite {
					s.runWithReboots(t, dsn, step)
				} else {
					s.runOnServer(t, dsn, step)
				}
			})
		}
	}
}

// A clockSite is the database and the processes of one run of a trial.
type clockSite struct {
	trial clockTrial
	kind  string
	back  bool // the direction of the first step

	t       *testing.T
	connect func() *sqltest.ClockLine
	history *history
	db      engineDB // for the test's own calls, as are client and queue
	client  *testApp
	queue   *engine.Queue
	app     *testApp // the process that has started last
	crash   func()   // cuts that process off from the database

	mu     sync.Mutex // guards starts
	starts map[string]int
}

// runOnServer steps the server's clock while the processes keep running.
func (s *clockSite) runOnServer(t *testing.T, dsn string, step time.Duration) {
	sqltest.OnFakeClock(t, s.kind, dsn, func(t *testing.T, connect func() *sqltest.ClockLine) {
		stepClock := connect().StepClock
		s.boot(t, connect)
		s.trial.before(s)
		stepClock(step)
		s.trial.after(s)
		if s.trial.corrected != nil {
			stepClock(-step)
			s.trial.corrected(s)
		}
	})
}

// runWithReboots is for SQLite, which uses the clock of the process. That cannot go back within a bubble,
// so each phase has its own bubble and a copy of the file, as if the machine had lost power.
func (s *clockSite) runWithReboots(t *testing.T, path string, step time.Duration) {
	now := time.Date(2001, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, phase := range []func(*clockSite){s.trial.before, s.trial.after, s.trial.corrected} {
		if phase == nil {
			return
		}
		fakeclock.Test(t, func(t *testing.T) {
			time.Sleep(time.Until(now))
			s.boot(t, func() *sqltest.ClockLine { return &sqltest.ClockLine{DSN: path} })
			phase(s)
			path += ".copy"
			sqltest.Exec(t, s.db.Database(), fmt.Sprintf("VACUUM INTO '%s'", path))
			now = time.Now().Add(step)
		})
		step = -step
	}
}

// boot migrates the database, and starts one process.
func (s *clockSite) boot(t *testing.T, connect func() *sqltest.ClockLine) {
	s.t = t
	s.connect = connect
	s.history = newHistory(t)
	s.db = s.open(connect())
	s.client = app.New(s.db, s.config())
	s.queue = s.client.EnqueueOnly(queueName)
	require.NoError(t, s.client.Migrate(t.Context()))
	s.start()
}

func (s *clockSite) config() app.Config {
	config := s.trial.config
	config.Logger = s.history.logger(0)
	return config
}

// start runs another process with four workers, until the test ends.
func (s *clockSite) start() {
	line := s.connect()
	a := app.New(s.open(line), s.config())
	a.Runtime.Attention.After = 10 * time.Second
	namedJob.Work(a.Router, func(ctx context.Context, work task, d *settle.Delivery) error {
		s.count(work.Name)
		if d.Crashes > 0 {
			return nil
		}
		return sleep(ctx, work.Lasts)
	})
	a.Queue(queueName, 4, s.trial.options...)
	if s.trial.setUp != nil {
		s.trial.setUp(s, a)
	}
	ctx, stop := context.WithCancel(s.t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		err := a.Run(ctx)
		assert.Error(s.t, ctx.Err(), "a process stopped by itself: %v", err)
	})
	s.t.Cleanup(running.Wait)
	s.app = a
	s.crash = func() {
		line.Refuse()
		line.Sever()
		stop()
	}
	time.Sleep(time.Second)
}

// replaceProcess crashes the last process and starts another. On SQLite, the step has done so.
func (s *clockSite) replaceProcess() {
	if s.kind != sqltest.SQLite {
		s.crash()
		s.start()
	}
}

// engineDB is an app.DB of any kind.
type engineDB struct{ db *engine.Database }

func (d engineDB) Database() *engine.Database { return d.db }

func (d engineDB) Queue(t sqlq.Table) *engine.Queue { return engine.NewQueue(d.db, t) }

type closingDB interface {
	Database() *engine.Database
	Close() error
}

func (s *clockSite) open(line *sqltest.ClockLine) engineDB {
	var db closingDB
	var err error
	switch s.kind {
	case sqltest.SQLite:
		db, err = sqlite.Open(line.DSN, sqlite.Options{})
	case sqltest.Postgres:
		db, err = postgres.Wrap(line.Pool, postgres.Options{})
	default:
		db, err = mysql.Open(line.DSN, mysql.Options{})
	}
	require.NoError(s.t, err)
	s.t.Cleanup(func() { assert.NoError(s.t, db.Close()) })
	return engineDB{db.Database()}
}

func (s *clockSite) count(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.starts[name]++
}

// started returns how many jobs of the given names have started.
func (s *clockSite) started(names ...string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range names {
		n += s.starts[name]
	}
	return n
}

func (s *clockSite) enqueue(n int, work task, options ...job.Option) {
	s.t.Helper()
	m, err := namedJob.Message(work, options...)
	require.NoError(s.t, err)
	require.NoError(s.t, s.queue.Publish(s.t.Context(), slices.Repeat([]settle.Message{m}, n)...))
}

// expect waits for the given time, and then checks how many jobs of a name have started.
func (s *clockSite) expect(wait time.Duration, name string, want int) {
	s.t.Helper()
	time.Sleep(wait)
	assert.Equal(s.t, want, s.started(name), "starts of %q", name)
}

// either returns the expected number for the direction of the first step.
func (s *clockSite) either(back, forward int) int {
	if s.back {
		return back
	}
	return forward
}

func (s *clockSite) rows(from string) int {
	s.t.Helper()
	return sqltest.One[int](s.t, s.db.Database(), "SELECT count(*) FROM "+from)
}

// ageJobs makes all jobs two hours overdue.
func (s *clockSite) ageJobs() {
	db := s.db.Database()
	update := "UPDATE jobs SET retry_after = " + db.Dialect.Later(schema.Column{Digits: 6}, ":ago")
	text, args, err := schema.Bind(db.Dialect, update, map[string]any{"ago": -2 * time.Hour.Microseconds(), "now": time.Now().UnixMicro()})
	require.NoError(s.t, err)
	sqltest.Exec(s.t, db, text, args...)
}
