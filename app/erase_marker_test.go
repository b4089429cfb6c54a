package app_test

import (
	"context"
	"database/sql"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/schedule"
)

// Two customers use every feature, and put their names wherever a job can hold data. One is then erased.
func TestDeleteJobs_LeavesNoTraceOfACustomer(t *testing.T) {
	t.Parallel()
	t.Run(sqltest.SQLite, func(t *testing.T) {
		t.Parallel()
		eraseEverywhere(t, openSQLite(t), "SELECT name FROM sqlite_schema WHERE type = 'table'")
	})
	t.Run(sqltest.Postgres, func(t *testing.T) {
		services.Extended(t)
		t.Parallel()
		db := openPostgresAt(t, sqltest.NewDatabase(t, sqltest.Postgres))
		eraseEverywhere[*postgres.Queue, pgx.Tx](t, db, "SELECT tablename::text FROM pg_tables WHERE schemaname = current_schema()")
	})
	for _, kind := range []string{sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			services.Extended(t)
			t.Parallel()
			db := openMySQLAt(t, sqltest.NewDatabase(t, kind))
			eraseEverywhere[*mysql.Queue, *sql.Tx](t, db, "SELECT table_name FROM information_schema.tables WHERE table_schema = DATABASE()")
		})
	}
}

const (
	erasedCustomer = "ann4marker"
	keptCustomer   = "bob4marker"
)

// errand is the arguments of a job. Its handler ends as End says. Label is unique for a customer.
type errand struct{ Customer, Label, End string }

var errandJob = job.Define[errand]("errand")

// errands records the runs of jobs.
type errands struct {
	mu   sync.Mutex // guards runs
	runs []errand
}

func (e *errands) work(ctx context.Context, args errand, d *settle.Delivery) error {
	if args.End != "plain" {
		_, err := job.Step(ctx, "look up "+args.Customer, func(context.Context) (string, error) { return args.Customer, nil })
		if err = errors.Join(err, job.SetProgress(ctx, 1, 2, args.Customer), job.SetResult(ctx, args.Customer)); err != nil {
			return err
		}
	}
	e.mu.Lock()
	e.runs = append(e.runs, args)
	e.mu.Unlock()
	switch {
	case args.End == "dead":
		return settle.Permanent(errors.New("no address for " + args.Customer))
	case args.End == "retry" && d.Attempt == 1:
		return errors.New("the mailbox of " + args.Customer + " is full")
	case args.End == "sleep":
		return job.Sleep(ctx, "wait for "+args.Customer, time.Hour)
	case args.End == "block":
		<-ctx.Done()
		return fmt.Errorf("%s: %w", args.Customer, context.Cause(ctx))
	}
	return nil
}

// labels returns the sorted labels of a customer's runs.
func (e *errands) labels(customer string) (all []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, run := range e.runs {
		if run.Customer == customer {
			all = append(all, run.Label)
		}
	}
	slices.Sort(all)
	return all
}

// traces returns the rows of all tables that hold a text, also in base64.
func traces(t *testing.T, db *engine.Database, listTables, text string) (found []string) {
	t.Helper()
	forms := []string{text}
	for skip := range 3 { // the encoding depends on the text's offset
		forms = append(forms, base64.StdEncoding.EncodeToString([]byte(text[skip:skip+6])))
	}
	rows, err := db.DB.Query(t.Context(), listTables)
	require.NoError(t, err)
	var tables []string
	for rows.Next() {
		tables = append(tables, "")
		require.NoError(t, rows.Scan(&tables[len(tables)-1]))
	}
	require.NoError(t, errors.Join(rows.Err(), rows.Close()))
	for _, table := range tables {
		for row := range strings.Lines(sqltest.Dump(t, db, table)) {
			if slices.ContainsFunc(forms, func(form string) bool { return strings.Contains(row, form) }) {
				found = append(found, table+": "+row)
			}
		}
	}
	return found
}

func eraseEverywhere[Q app.Queue, Tx any](t *testing.T, db interface {
	app.DB[Q]
	inbox.DB[Tx]
}, listTables string,
) {
	ctx := t.Context()
	raw := db.Database()
	await := func(what string, holds func() bool) {
		t.Helper()
		require.Eventually(t, holds, services.Patience(time.Minute), 20*time.Millisecond, "waiting for %s", what)
	}
	count := func(from string) int { return sqltest.One[int](t, raw, "SELECT count(*) FROM "+from) }

	a, _ := migrated(t, db, app.Config{Batches: batch.Options{Every: 20 * time.Millisecond}})
	var record errands
	errandJob.Work(a.Router, record.work)
	confirmed := outbox.New(db, outbox.Standard("confirmed"), outbox.Options{})
	marked := outbox.New(db, outbox.Standard("marked"), outbox.Options{})
	booked := inbox.New(db, inbox.Options{Consumer: "booking"})
	with := func(o settle.Options) app.Option {
		o.Backoff = settle.Backoff{Base: time.Hour, Min: time.Hour, Max: time.Hour}
		return app.With(o)
	}
	emails := a.Queue("emails", 4, with(settle.Options{}))
	apart := a.Queue("apart", 1, with(settle.Options{DeadLetter: "table:jobs_dead"}))
	shared := a.Queue("shared", 1, with(settle.Options{DeadLetter: "failed"}))
	resent := a.Queue("resent", 1, with(settle.Options{Middleware: []settle.Middleware{marked.Middleware()}}))
	payments := a.EnqueueOnly("payments")
	app.ConsumeTx(a, payments, 1, booked, func(ctx context.Context, _ Tx, d *settle.Delivery) settle.Outcome {
		args, err := errandJob.Decode(d)
		return settle.Backoff{}.Outcome(d.Attempt, errors.Join(err, record.work(ctx, args, d)))
	})
	store := a.ScheduleStore(emails)
	batches := a.Batches(emails)
	a.Runtime.Add(&outbox.Relay{Box: confirmed, Publisher: emails, Done: outbox.OnConfirm})
	a.Runtime.Add(&outbox.Relay{Box: marked, Publisher: resent, Done: outbox.OnMark, Pause: time.Hour, MaxPause: time.Hour})
	require.NoError(t, a.Migrate(ctx, store.Migrations(), confirmed.Migrations(), marked.Migrations(), booked.Migrations()))
	sqltest.Create(t, raw, sqlq.Jobs("jobs_dead", "apart"))
	require.NoError(t, a.Control.SetLimit(ctx, control.NameOf(emails), control.Limit{By: control.ByKey, Concurrency: 3, Rate: 0.01, Burst: 1000}))
	stop := start(t, a.Run)

	// runs has the jobs that run before the erasure, and waits those that run only after it.
	var runs, waits []string
	var open []*batch.Batch
	for n, customer := range []string{erasedCustomer, keptCustomer} {
		runs, waits = nil, nil
		own := []job.Option{job.Key(customer), job.Header("customer", customer)}
		add := func(list *[]string, to settle.Publisher, label, end string, options ...job.Option) string {
			t.Helper()
			id, err := errandJob.Enqueue(ctx, to, errand{customer, label, end}, slices.Concat(own, options)...)
			require.NoError(t, err, label)
			if list != nil {
				*list = append(*list, label)
			}
			return id
		}
		later := job.Delay(time.Hour)
		for _, end := range []string{"succeed", "dead", "retry", "sleep"} {
			add(&runs, emails, end, end, job.ID(customer+end))
			add(&runs, marked.Publisher(), "marked "+end, end)
		}
		waits = append(waits, "retry", "marked retry")
		add(&runs, apart, "dead in a table", "dead")
		add(&runs, shared, "dead in a group", "dead")
		add(&runs, payments, "inbox", "plain", job.ID(fmt.Sprint("payment ", n)))
		add(&runs, confirmed.Publisher(), "confirmed", "succeed")
		add(&runs, confirmed.Publisher(), "confirmed dead", "dead")
		add(nil, confirmed.Publisher(), "unsent", "succeed", later)
		add(nil, marked.Publisher(), "unsent and unmarked", "succeed", later)
		add(nil, a.EnqueueOnly("elsewhere"), "unconsumed", "succeed")
		add(&waits, emails, "scheduled", "succeed", later)

		for label, option := range map[string]func(key string) job.Option{
			"unique": job.Unique, "while waiting": job.UniqueWhileWaiting,
			"for": func(key string) job.Option { return job.UniqueFor(key, 24*time.Hour) },
			"per": func(key string) job.Option { return job.UniquePer(key, 1000*24*time.Hour) },
		} {
			add(&runs, emails, label+" done", "succeed", option("done "+label+customer))
			add(&waits, emails, label, "succeed", option("waiting "+label+customer), later)
		}
		add(nil, emails, "replaced", "succeed", job.Debounce(customer, time.Hour))
		add(&waits, emails, "debounced", "succeed", job.Debounce(customer, time.Hour))
		require.NoError(t, emails.Cancel(ctx, add(nil, emails, "cancelled", "succeed", job.UniqueFor("cancelled "+customer, time.Hour), later)))
		running := add(&runs, emails, "interrupted", "block")
		await("the job to start", func() bool { return slices.Contains(record.labels(customer), "interrupted") })
		require.NoError(t, emails.Cancel(ctx, running))

		completion := func(list *[]string, label string) batch.Option {
			*list = append(*list, label)
			return batch.OnFinish(errandJob, errand{customer, label, "succeed"}, own...)
		}
		finished, err := batches.Create(ctx, completion(&runs, "after the finished batch"))
		require.NoError(t, err)
		add(&runs, finished, "finished member", "succeed")
		parent, err := batches.Create(ctx, completion(&waits, "after the parent"))
		require.NoError(t, err)
		stage, err := batches.Create(ctx, batch.Parent(parent), completion(&waits, "after the stage"))
		require.NoError(t, err)
		add(&runs, stage, "dead member", "dead")
		add(&waits, stage, "waiting member", "succeed", later)
		require.NoError(t, errors.Join(finished.Close(ctx), stage.Close(ctx)))
		open = append(open, parent)

		template := errandJob.Template(errand{customer, "digest", "succeed"}, own...)
		require.NoError(t, store.Put(ctx, schedule.Stored{Name: customer + "/digest", When: schedule.Every(1000 * 24 * time.Hour), Job: template}))
		require.NoError(t, store.RunNow(ctx, customer+"/digest"))
		runs = append(runs, "digest")
	}
	slices.Sort(runs)
	isIdle := func() bool { return count("jobs WHERE locked_until IS NOT NULL AND processed_at IS NULL") == 0 }
	await("the first jobs", func() bool {
		return len(record.labels(erasedCustomer)) >= len(runs) && len(record.labels(keptCustomer)) >= len(runs) && isIdle()
	})
	require.Equal(t, runs, record.labels(erasedCustomer))
	for _, table := range []string{"jobs", "jobs_dead", "jobs_batches", "confirmed", "marked", "stored_schedules", control.DefaultTable} {
		require.True(t, slices.ContainsFunc(traces(t, raw, listTables, erasedCustomer), func(row string) bool { return strings.HasPrefix(row, table+":") }), table)
	}
	keptRows := count("jobs WHERE msg_key = '" + keptCustomer + "'")

	filter := sqlq.JobFilter{Argument: sqlq.ArgumentEquals("Customer", erasedCustomer)}
	require.NoError(t, store.Delete(ctx, erasedCustomer+"/digest"))
	result, err := a.DeleteJobs(ctx, filter)
	require.ErrorIs(t, err, outbox.ErrUnsent)
	assert.Equal(t, []string{open[0].ID()}, result.OpenBatches)
	for _, box := range []*outbox.Box{confirmed, marked} {
		_, err := box.Erase(ctx, filter)
		require.NoError(t, err)
	}
	_, err = a.DeleteJobs(ctx, filter)
	require.NoError(t, err)
	assert.Equal(t, keptRows, count("jobs WHERE msg_key = '"+keptCustomer+"'"))

	left := func() []string {
		return slices.DeleteFunc(traces(t, raw, listTables, erasedCustomer), func(row string) bool {
			return strings.Contains(row, "done for"+erasedCustomer) || strings.Contains(row, "done per"+erasedCustomer) // these periods are done
		})
	}
	assert.Empty(t, left())

	// Whatever still waits now runs, and every batch finishes.
	for _, q := range []Q{emails, resent} {
		ids, err := q.SelectJobs(ctx, sqlq.JobFilter{State: sqlq.JobWaiting})
		require.NoError(t, err)
		ids = slices.DeleteFunc(ids, func(id string) bool {
			waiting, err := q.Job(ctx, id, "")
			return err == nil && strings.Contains(string(waiting.Message.Body), `"sleep"`) && waiting.Message.Key == keptCustomer
		})
		_, err = q.ChangeJobs(ctx, ids, sqlq.JobChange{Action: sqlq.JobRunNow})
		require.NoError(t, err)
	}
	for _, parent := range open {
		require.NoError(t, parent.Close(ctx))
	}
	await("the other customer's jobs", func() bool {
		return len(record.labels(keptCustomer)) >= len(runs)+len(waits) && count("jobs_batches WHERE finished_at IS NULL") == 0 && isIdle()
	})
	stop() // the worker writes its last report and its history
	assert.ElementsMatch(t, slices.Concat(runs, waits), record.labels(keptCustomer))
	assert.Equal(t, runs, record.labels(erasedCustomer))
	assert.Empty(t, left())
}
