//go:build !basic

package guides_test

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// email is the job's arguments in both libraries.
type email struct {
	N    int    `json:"n"`
	Text string `json:"text"`
}

func (email) Kind() string { return "email.send" }

var sendEmail = job.Define[email](email{}.Kind(), job.Timeout(5*time.Minute))

// mailService has a database with the tables of both libraries. Its handlers write to the table effects.
type mailService struct {
	t     *testing.T
	db    *postgres.DB
	queue *postgres.Queue
}

func newMailService(t *testing.T) *mailService {
	db, err := postgres.Open(sqltest.NewDatabase(t, sqltest.Postgres), postgres.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	s := &mailService{t: t, db: db, queue: db.Queue(sqlq.Jobs("jobs", river.QueueDefault))}
	require.NoError(t, s.queue.CreateTable(t.Context()))
	migrator, err := rivermigrate.New(riverpgxv5.New(db.Pool()), &rivermigrate.Config{Logger: sqltest.Quiet})
	require.NoError(t, err)
	_, err = migrator.Migrate(t.Context(), rivermigrate.DirectionUp, nil)
	require.NoError(t, err)
	sqltest.Exec(t, db.Database(), "CREATE TABLE effects (library text, n int)")
	return s
}

func (s *mailService) record(ctx context.Context, library string, n int) error {
	_, err := s.db.Pool().Exec(ctx, "INSERT INTO effects VALUES ($1, $2)", library, n)
	return err
}

func (s *mailService) recordOnRiver(ctx context.Context, j *river.Job[email]) error {
	return s.record(ctx, "river", j.Args.N)
}

func (s *mailService) recordOnSettle(ctx context.Context, e email, _ *settle.Delivery) error {
	return s.record(ctx, "settle", e.N)
}

// awaitEffects waits until both libraries have the given effects.
func (s *mailService) awaitEffects(want string) {
	s.t.Helper()
	for _, library := range []string{"river", "settle"} {
		s.await(want, "SELECT coalesce(string_agg(n::text, ' ' ORDER BY n), '') FROM effects WHERE library = '"+library+"'")
	}
}

// awaitCompleted waits until each library has n jobs, all of them completed.
func (s *mailService) awaitCompleted(n string) {
	s.t.Helper()
	s.await(n+" of "+n, "SELECT count(*) FILTER (WHERE state = 'completed') || ' of ' || count(*) FROM river_job")
	s.await(n+" of "+n, "SELECT count(processed_at) || ' of ' || count(*) FROM jobs WHERE queue = 'default'")
}

// await waits for a query's result.
func (s *mailService) await(want, query string) {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		var got string
		require.NoError(c, s.db.Pool().QueryRow(s.t.Context(), query).Scan(&got))
		assert.Equal(c, want, got)
	}, sqltest.Deadline, 100*time.Millisecond, query)
}

func (s *mailService) runRiver(work func(context.Context, *river.Job[email]) error, periodic ...*river.PeriodicJob) *river.Client[pgx.Tx] {
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(work))
	client, err := river.NewClient(riverpgxv5.New(s.db.Pool()), &river.Config{
		Workers:       workers,
		Queues:        map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 4}},
		PeriodicJobs:  periodic,
		JobTimeout:    5 * time.Minute,
		FetchCooldown: time.Millisecond,
		Logger:        sqltest.Quiet,
		TestOnly:      true, // no random pauses at start
	})
	require.NoError(s.t, err)
	require.NoError(s.t, client.Start(s.t.Context()))
	stopped := client.Stopped()
	s.t.Cleanup(func() { <-stopped })
	return client
}

func (s *mailService) runSettle(work func(context.Context, email, *settle.Delivery) error) {
	router := job.NewRouter()
	sendEmail.Work(router, work)
	options := settle.JobOptions(4, "default.dead")
	options.Timeout = time.Minute
	options.Backoff = settle.Backoff{Max: time.Millisecond}
	rt := &settle.Runtime{Logger: sqltest.Quiet}
	rt.Handle(s.queue, router.Handler(), options)
	s.background(rt.Run)
}

// runScheduler returns when the scheduler has begun to publish the entry.
func (s *mailService) runScheduler(entry schedule.Entry) *schedule.Scheduler {
	scheduler := &schedule.Scheduler{DB: s.db, Entries: []schedule.Entry{entry}, Logger: sqltest.Quiet}
	require.NoError(s.t, scheduler.CreateTable(s.t.Context()))
	starting, polled := context.WithCancel(s.t.Context())
	s.background(func(ctx context.Context) error {
		defer polled()
		return scheduler.Serve(ctx, func(error) { polled() })
	})
	<-starting.Done()
	return scheduler
}

func (s *mailService) background(run func(context.Context) error) {
	done := make(chan error, 1)
	go func() { done <- run(s.t.Context()) }()
	s.t.Cleanup(func() { assert.NoError(s.t, <-done) })
}
