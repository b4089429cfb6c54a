// Customer-reports shows a service in which each customer chooses when a report is sent. The schedule commits
// with the customer's row, and any process can change it. It uses SQLite and needs no server.
//
//	go run ./examples/customer-reports
package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"
	_ "time/tzdata" // every process needs the customers' time zones

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func main() { program.Main("customer-reports", "", run) }

type Report struct{ Customer string }

var sendReport = job.Define[Report]("report.send")

const reportPrefix = "report/"

// customers keeps each customer's row and schedule consistent.
type customers struct {
	db        *sql.DB
	schedules *schedule.Store
}

// save adds a customer, or changes the time of the report.
func (c customers) save(ctx context.Context, id string, when schedule.When) error {
	return c.inTx(ctx, func(tx *sql.Tx) error {
		if _, err := tx.ExecContext(ctx, "INSERT INTO customers (id) VALUES (?) ON CONFLICT DO NOTHING", id); err != nil {
			return err
		}
		return c.schedules.In(sqlite.Tx(tx)).Put(ctx, schedule.Stored{
			Name: reportPrefix + id,
			When: when,
			Job:  sendReport.Template(Report{Customer: id}, job.Unique(id)), // the key prevents overlapping reports
		})
	})
}

// remove deletes a customer together with the schedule.
func (c customers) remove(ctx context.Context, id string) error {
	return c.inTx(ctx, func(tx *sql.Tx) error {
		if _, err := tx.ExecContext(ctx, "DELETE FROM customers WHERE id = ?", id); err != nil {
			return err
		}
		return c.schedules.In(sqlite.Tx(tx)).Delete(ctx, reportPrefix+id)
	})
}

func (c customers) inTx(ctx context.Context, work func(*sql.Tx) error) error {
	tx, err := c.db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	if err := work(tx); err != nil {
		return errors.Join(err, tx.Rollback())
	}
	return tx.Commit()
}

func run(ctx context.Context, out io.Writer) error {
	dir, err := os.MkdirTemp("", "customer-reports")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	db, err := sqlite.Open(filepath.Join(dir, "app.db"), sqlite.Options{})
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.SQL().ExecContext(ctx, "CREATE TABLE customers (id text PRIMARY KEY)"); err != nil {
		return err
	}

	a := app.New(db, app.Config{})
	store := a.ScheduleStore(a.Queue("reports", 1))
	if err := a.Migrate(ctx); err != nil {
		return err
	}
	if err := useService(ctx, customers{db.SQL(), store}, out); err != nil {
		return err
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	sent := make(map[string]bool) // the queue has one worker
	sendReport.Work(a.Router, func(_ context.Context, r Report, d *settle.Delivery) error {
		name, at, _ := schedule.InstantOf(d)
		fmt.Fprintf(out, "%s: sent the report of %s for %s\n", name, r.Customer, at.Format(time.TimeOnly))
		if sent[r.Customer] = true; len(sent) == 2 {
			stop()
		}
		return nil
	})
	return a.Run(ctx)
}

// useService makes the calls that the service's HTTP handlers would make.
func useService(ctx context.Context, c customers, out io.Writer) error {
	err := errors.Join(
		c.save(ctx, "acme", schedule.Cron("0 7 * * mon", "Europe/Berlin")),
		c.save(ctx, "globex", schedule.Cron("0 9 1 * *", "Asia/Tokyo")),
		c.save(ctx, "initech", schedule.Every(time.Second)),
		c.save(ctx, "acme", schedule.Every(2*time.Second)),
		c.remove(ctx, "initech"),
		c.schedules.Pause(ctx, reportPrefix+"globex"),
		c.schedules.RunNow(ctx, reportPrefix+"globex"),
	)
	if err != nil {
		return err
	}
	if err := c.save(ctx, "hooli", schedule.Cron("0 25 * * *", "")); settle.IsPermanent(err) {
		fmt.Fprintln(out, "rejected:", err) // a web service would answer 400
	}
	page, _, err := c.schedules.List(ctx, reportPrefix, "", 100)
	for _, s := range page {
		fmt.Fprintf(out, "%s: %v, paused: %t\n", s.Name, s.When, s.Paused)
	}
	return err
}
