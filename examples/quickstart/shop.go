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
	outbox     *outbox.Box
	stopped    *schedule.Scheduler // see startTrouble
	background sync.WaitGroup
	stop       context.CancelFunc // ends the background goroutines
}

// startShop creates the shop with its sample jobs. Its long jobs end early when ctx ends. Its web UI
// logs every change to audit.
func startShop(ctx context.Context, logger *slog.Logger, audit io.Writer) (s *shop, err error) {
	s = new(shop)
	if s.dir, err = os.MkdirTemp("", "quickstart-shop"); err != nil {
		return nil, err
	}
	if s.db, err = sqlite.Open(filepath.Join(s.dir, "shop.db"), sqlite.Options{}); err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	ctx, s.stop = context.WithCancel(ctx)
	s.outbox = outbox.New(s.db, outbox.Standard("outbox"), outbox.Options{Logger: logger})
	s.stopped = &schedule.Scheduler{DB: s.db, Logger: logger}
	s.app = app.New(s.db, app.Config{
		Logger:  logger,
		Control: control.Options{Logger: logger},
		UI: settleui.Options{
			Title:      "quickstart",
			Logger:     slog.New(slog.NewTextHandler(audit, nil)),
			Outboxes:   []*outbox.Box{s.outbox},
			Schedulers: []*schedule.Scheduler{s.stopped},
		},
	})
	s.jobs = s.app.Queue("shop", 8)
	handleShopJobs(s.app.Router, ctx.Done())
	s.app.Schedule("sales report", schedule.Every(5*time.Second), s.jobs, buildReport.Periodic(salesReport, job.Key("acme")))
	s.app.Schedule("nightly report", schedule.Cron("0 3 * * *", "UTC"), s.jobs, buildReport.Periodic(salesReport, job.Key("globex")))
	s.app.Runtime.Add(&outbox.Relay{Box: s.outbox, Publisher: s.jobs, Done: outbox.OnConfirm})

	if err = s.fill(ctx); err == nil {
		err = s.startTrouble(ctx)
	}
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

// fill creates the tables, a limit of two reports at a time, and the sample jobs.
func (s *shop) fill(ctx context.Context) error {
	err := s.app.Migrate(ctx, s.outbox.Migrations())
	if err != nil {
		return err
	}
	limit := control.Limit{By: control.ByType, Key: buildReport.Name(), Concurrency: 2}
	if err := s.app.Control.SetLimit(ctx, s.jobs.Place().ControlName(), limit); err != nil {
		return err
	}

	var jobs, receipts []settle.Message
	add := func(m settle.Message, encodeErr error) {
		jobs = append(jobs, m)
		err = errors.Join(err, encodeErr)
	}
	for i := range 60 {
		tenant := job.Key([]string{"acme", "globex", "initech"}[i%3])
		order := 1000 + i
		to := fmt.Sprintf("customer%d@example.com", i)
		add(buildReport.Message(report{Name: "stock", Day: time.Now().AddDate(0, 0, -i).Format(time.DateOnly)}, tenant))
		switch i % 5 {
		case 0: // dead-lettered, until you correct the address
			add(sendEmail.Message(email{To: fmt.Sprint("customer", i), Template: "welcome"}, tenant))
		case 1: // scheduled
			add(sendEmail.Message(email{To: to, Template: "reminder"}, tenant, job.Delay(time.Duration(i)*10*time.Minute)))
		case 2: // retrying, or dead-lettered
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
