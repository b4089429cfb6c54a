// Command sql-reports runs PostgreSQL jobs that take longer than their lease (visibility timeout).
// A running handler holds no connection or transaction: the lease is a timestamp in the row,
// renewed when half of it has passed.
//
// One job loses its lease, as it would after a long network outage. Its handler's context is
// cancelled, its outcome is discarded, and the job is redelivered.
//
//	go run ./examples/sql-reports
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/dbserver"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

const (
	lease = time.Second
	pages = 10 // per report
	page  = 250 * time.Millisecond
)

var writeReport = job.Define[string]("report.write")

func main() { dbserver.Postgres("sql-reports", run) }

func run(ctx context.Context, db *postgres.DB, out io.Writer) error {
	if _, err := db.Pool().Exec(ctx, "CREATE TABLE archive (report text PRIMARY KEY)"); err != nil {
		return err
	}
	table := sqlq.Jobs("reports", "")
	table.Form = sqlq.Lease{For: lease} // the default of 30 s is too long for a demo
	a := app.New(db, app.Config{Table: table})
	p := &press{db: db, out: out}
	a.Runtime.Observe(p)
	writeReport.Handle(a.Router, p.write)
	queue := a.Queue("reports", 3)
	if err := a.Migrate(ctx); err != nil {
		return err
	}
	reports, err := writeReport.EnqueueMany(ctx, queue, []string{"quarter", "year"})
	if err != nil {
		return err
	}
	if err := program.RunUntilFinished(ctx, a.Base, len(reports)); err != nil {
		return err
	}
	var written int
	err = db.Pool().QueryRow(ctx, "SELECT count(*) FROM archive").Scan(&written)
	fmt.Fprintf(out, "%d reports are in the archive\n", written)
	return err
}

// press writes the reports and observes their settlements.
type press struct {
	db  *postgres.DB
	out io.Writer
}

func (p *press) write(ctx context.Context, name string, d *settle.Delivery) settle.Outcome {
	leases := make(map[time.Time]bool)
	taken := false
	for n := 1; n <= pages || taken; n++ { // without its lease, the handler runs until ctx is cancelled
		select {
		case <-time.After(page):
		case <-ctx.Done():
			fmt.Fprintf(p.out, "%s, attempt %d: stopped at page %d: %v\n", name, d.Attempt, n, context.Cause(ctx))
			return settle.Retry(context.Cause(ctx))
		}
		var until time.Time
		if err := p.db.Pool().QueryRow(ctx, "SELECT coalesce(locked_until, 'epoch') FROM reports WHERE id = $1::bigint", d.ID).Scan(&until); err == nil {
			leases[until] = true
		}
		if name == "year" && d.Attempt == 1 && n == 2 {
			fmt.Fprintf(p.out, "%s, attempt %d: lease revoked\n", name, d.Attempt)
			if _, err := p.db.Pool().Exec(ctx, "UPDATE reports SET locked_until = NULL WHERE id = $1::bigint", d.ID); err != nil {
				return settle.Retry(err)
			}
			taken = true
		}
	}
	// A handler may notice a lost lease too late, so the insert must be idempotent.
	if _, err := p.db.Pool().Exec(ctx, "INSERT INTO archive VALUES ($1) ON CONFLICT DO NOTHING", name); err != nil {
		return settle.RetryAfter(page, err)
	}
	fmt.Fprintf(p.out, "%s, attempt %d: written in %v, %v lease renewed %d times\n", name, d.Attempt, pages*page, lease, len(leases)-1)
	return settle.Ack()
}

// Settled implements settle.Observer.
func (p *press) Settled(_ context.Context, s settle.Settled) {
	if errors.Is(s.Err, settle.ErrLeaseLost) {
		name, _ := writeReport.Decode(s.Delivery) // the handler has decoded it before
		fmt.Fprintf(p.out, "%s, attempt %d: %v discarded\n", name, s.Delivery.Attempt, s.Verdict.Action)
	}
}

// Received implements settle.Observer.
func (p *press) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Noticed implements settle.Observer.
func (p *press) Noticed(settle.Notice) {}
