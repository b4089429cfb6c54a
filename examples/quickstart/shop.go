package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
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
	jobs       *sqlite.Queue
	control    *control.Control
	outbox     *outbox.Box
	scheduler  *schedule.Scheduler
	stopped    *schedule.Scheduler // see startTrouble
	background sync.WaitGroup
	stop       context.CancelFunc // ends the background goroutines
}

// startShop creates the shop with its sample jobs, and registers it with rt. Its long jobs end early
// when ctx ends.
func startShop(ctx context.Context, rt *settle.Runtime) (s *shop, err error) {
	s = new(shop)
	if s.dir, err = os.MkdirTemp("", "quickstart-shop"); err != nil {
		return nil, err
	}
	if s.db, err = sqlite.Open(filepath.Join(s.dir, "shop.db"), sqlite.Options{}); err != nil {
		return nil, errors.Join(err, os.RemoveAll(s.dir))
	}
	ctx, s.stop = context.WithCancel(ctx)
	s.jobs = s.queue("shop")
	s.control = control.New(s.db, control.Options{Logger: rt.Logger})
	s.outbox = outbox.New(s.db, outbox.Standard("outbox"), outbox.Options{Logger: rt.Logger})
	s.scheduler = &schedule.Scheduler{DB: s.db, Logger: rt.Logger, Entries: []schedule.Entry{
		{Name: "sales report", When: schedule.Every(5 * time.Second), To: s.jobs, Message: buildReport.Periodic(salesReport, job.Key("acme"))},
		{Name: "nightly report", When: schedule.Cron("0 3 * * *", "UTC"), To: s.jobs, Message: buildReport.Periodic(salesReport, job.Key("globex"))},
	}}
	if err = s.fill(ctx); err == nil {
		err = s.startTrouble(ctx, rt)
	}
	if err != nil {
		return nil, errors.Join(err, s.close())
	}

	rt.Control = s.control
	rt.Handle(s.jobs, shopRouter(ctx.Done()).Handler(), settle.JobOptions(8, "shop.dead"))
	rt.Add(s.scheduler, &outbox.Relay{Box: s.outbox, Publisher: s.jobs, Done: outbox.OnConfirm})
	return s, nil
}

func (s *shop) queue(name string) *sqlite.Queue { return s.db.Queue(sqlq.Jobs("jobs", name)) }

// fill creates the tables, a limit of two reports at a time, and the sample jobs.
func (s *shop) fill(ctx context.Context) error {
	err := errors.Join(s.jobs.CreateTable(ctx), s.control.CreateTable(ctx), s.outbox.CreateTable(ctx), s.scheduler.CreateTable(ctx))
	if err != nil {
		return err
	}
	limit := control.Limit{By: control.ByType, Key: buildReport.Name(), Concurrency: 2}
	if err := s.control.SetLimit(ctx, s.jobs.Place().ControlName(), limit); err != nil {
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

// uiOptions names the parts that the web UI cannot find through the runtime.
func (s *shop) uiOptions() settleui.Options {
	return settleui.Options{
		Title: "quickstart", Tables: []sqlq.Browser{s.jobs}, Outboxes: []*outbox.Box{s.outbox},
		Schedulers: []*schedule.Scheduler{s.scheduler, s.stopped},
	}
}

func (s *shop) close() error {
	s.stop()
	s.background.Wait()
	return errors.Join(s.db.Close(), os.RemoveAll(s.dir))
}
