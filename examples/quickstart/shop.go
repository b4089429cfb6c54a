package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// shop is the sample service that -ui adds, so that every page of the web UI has content. It has
// its own temporary database.
type shop struct {
	dir        string
	db         *sqlite.DB
	app        *app.App[*sqlite.Queue]
	jobs       *sqlite.Queue
	search     *sqlite.Queue
	billing    *sqlite.Queue
	outbox     *outbox.Box
	store      *schedule.Store
	stopped    *schedule.Scheduler // see startProblems
	background sync.WaitGroup
	stop       context.CancelFunc // ends the background goroutines
}

// impatient reports a symptom within seconds, for the demonstration. The default is 3 minutes.
var impatient = settle.Attention{After: 5 * time.Second}

// startShop creates the shop with its sample jobs. Its long jobs end early when ctx ends. Its web UI
// logs every change to audit. problems adds those of startProblems.
func startShop(ctx context.Context, problems bool, logger *slog.Logger, audit io.Writer) (s *shop, err error) {
	s = new(shop)
	if s.dir, err = os.MkdirTemp("", "quickstart-shop"); err != nil {
		return nil, err
	}
	if s.db, err = sqlite.Open(filepath.Join(s.dir, "shop.db"), sqlite.Options{}); err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	ctx, s.stop = context.WithCancel(ctx)
	s.outbox = outbox.New(s.db, outbox.Standard("outbox"), outbox.Options{Logger: logger})
	ui := settleui.Options{Title: "quickstart", Logger: slog.New(slog.NewTextHandler(audit, nil)), Outboxes: []*outbox.Box{s.outbox}}
	if problems {
		s.stopped = &schedule.Scheduler{DB: s.db, Logger: logger}
		ui.Schedulers = append(ui.Schedulers, s.stopped)
	}
	s.app = app.New(s.db, app.Config{Logger: logger, Control: control.Options{Logger: logger}, UI: ui})
	s.jobs = s.app.Queue("shop", 8)
	s.search = s.app.Queue("search", 4)
	s.billing = s.app.Queue("billing", 2, app.With(settle.Options{Attention: impatient}))
	handleShopJobs(s.app.Router, ctx.Done())
	s.app.Schedule("sales report", schedule.Every(time.Minute), s.jobs, buildReport.Periodic(salesReport, job.Key("acme")))
	s.app.Schedule("nightly report", schedule.Cron("0 3 * * *", "UTC"), s.jobs, buildReport.Periodic(salesReport, job.Key("globex")))
	s.app.Schedule("index update", schedule.Every(time.Second), s.search, indexProduct.Periodic(nil))
	s.app.Schedule("invoice", schedule.Every(2*time.Second), s.billing, sendInvoice.Periodic(nil))
	s.store = s.app.ScheduleStore(s.jobs)
	s.app.Runtime.Add(&outbox.Relay{Box: s.outbox, Publisher: s.jobs, Done: outbox.OnConfirm})

	if err = s.fill(ctx); err == nil && problems {
		err = s.startProblems(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// fill creates the tables, a limit of two reports at a time, and the sample batches, jobs and stored schedules.
func (s *shop) fill(ctx context.Context) error {
	err := s.app.Migrate(ctx, s.outbox.Migrations())
	if err != nil {
		return err
	}
	limit := control.Limit{By: control.ByType, Key: buildReport.Name(), Concurrency: 2}
	if err := s.app.Control.SetLimit(ctx, control.NameOf(s.jobs), limit); err != nil {
		return err
	}
	if _, err := issueRefund.EnqueueMany(ctx, s.billing, make([]struct{}, 12)); err != nil {
		return err
	}
	return errors.Join(s.addBatches(ctx), s.addJobs(ctx), s.addSchedules(ctx))
}

// addSchedules stores a digest for each customer. One is paused.
func (s *shop) addSchedules(ctx context.Context) (err error) {
	for customer, to := range map[string]string{"acme": "news@acme.example", "globex": "news@globex.example"} {
		err = errors.Join(err, s.store.Put(ctx, schedule.Stored{
			Name: "digest/" + customer, When: schedule.Every(10 * time.Second), Spread: 10 * time.Second, Paused: customer == "globex",
			Job: sendEmail.Template(email{To: to, Template: "digest"}),
		}))
	}
	return err
}

// addBatches adds a batch that finishes within seconds, and one that takes a few minutes.
func (s *shop) addBatches(ctx context.Context) error {
	reports := make([]report, 60)
	for i := range reports {
		reports[i] = report{Name: "stock", Day: time.Now().AddDate(0, 0, -i).Format(time.DateOnly)}
	}
	return errors.Join(
		addBatch(ctx, s.app.Batches(s.search), "catalog import", indexProduct, make([]struct{}, 40)),
		addBatch(ctx, s.app.Batches(s.jobs), "stock reports", buildReport, reports))
}

// addBatch runs a job for each element of args, and sends an email when all of them have ended.
func addBatch[T any](ctx context.Context, batches *batch.Batches, name string, member *job.Type[T], args []T) error {
	done := email{To: "ops@example.com", Template: "batch-finished"}
	b, err := batches.Create(ctx, batch.Name(name), batch.OnFinish(sendEmail, done, job.To("shop")))
	if err != nil {
		return err
	}
	if _, err := member.EnqueueMany(ctx, b, args); err != nil {
		return err
	}
	return b.Close(ctx)
}

// addJobs adds jobs that end up in different states.
func (s *shop) addJobs(ctx context.Context) (err error) {
	var jobs, receipts []settle.Message
	add := func(m settle.Message, encodeErr error) {
		jobs = append(jobs, m)
		err = errors.Join(err, encodeErr)
	}
	for i := range 60 {
		tenant := job.Key([]string{"acme", "globex", "initech"}[i%3])
		order := 1000 + i
		to := fmt.Sprintf("customer%d@example.com", i)
		switch i % 5 {
		case 0: // completed, or dead-lettered until you correct the address
			if i%30 == 0 {
				to = fmt.Sprint("customer", i)
			}
			add(sendEmail.Message(email{To: to, Template: "welcome"}, tenant))
		case 1: // scheduled
			add(sendEmail.Message(email{To: to, Template: "reminder"}, tenant, job.Delay(time.Duration(i)*10*time.Minute)))
		case 2: // completed, retrying or dead-lettered
			add(chargeCard.Message(payment{Order: order, Cents: 1999 + 250*i}, tenant, job.Priority(5)))
		case 3: // snoozed
			add(trackParcel.Message(parcel{Order: order}, tenant))
		case 4: // waits in the outbox, then completes
			m, encodeErr := sendEmail.Message(email{To: to, Template: "receipt"}, tenant, job.To("shop"), job.Delay(time.Duration(i-4)*time.Minute))
			receipts = append(receipts, m)
			err = errors.Join(err, encodeErr)
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(s.jobs.Publish(ctx, jobs...), s.outbox.Publisher().Publish(ctx, receipts...))
}

func (s *shop) close() error {
	s.stop()
	s.background.Wait()
	return errors.Join(s.db.Close(), os.RemoveAll(s.dir))
}
