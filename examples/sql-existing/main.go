// Command sql-existing consumes an application's existing table as a queue, without changing its
// schema. The table has its own column names, a UUID primary key, a JSON payload and a state
// column. Other applications keep inserting rows with plain SQL and read the result from the state
// column.
//
//	go run ./examples/sql-existing
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/examples/internal/dbserver"
	"github.com/settlemq/settle/examples/internal/program"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/postgres"
)

// old is the application's existing schema and data.
const old = `
CREATE TABLE mail_tasks (
    task_id   uuid PRIMARY KEY DEFAULT gen_random_uuid(),
    state     text NOT NULL DEFAULT 'new' CHECK (state IN ('new', 'sent', 'failed')),
    document  jsonb NOT NULL,
    tries     smallint NOT NULL DEFAULT 0,
    due       timestamp NOT NULL DEFAULT (now() AT TIME ZONE 'UTC'),
    busy_till timestamp,
    trouble   text
);
CREATE TABLE mail_log (at timestamptz NOT NULL DEFAULT now(), task_id uuid NOT NULL, line text NOT NULL);
INSERT INTO mail_tasks (document) VALUES ('{"to": "ann"}'), ('{"to": "busy"}'), ('{"to": "nobody"}'), ('{"to": "down"}');`

const attempts = 3

// tasks maps the columns to their roles. The queue is the rows in state "new", so dead-lettering
// changes the state. Custom ack statements set the state to "sent" and write a log row in one
// transaction.
var tasks = sqlq.Table{
	Name: "mail_tasks", ID: "task_id", Payload: "document",
	Group: "state", GroupValue: "new",
	Attempt: "tries", RetryAfter: "due", LockedUntil: "busy_till", Cause: "trouble",
	Form: sqlq.Lease{For: 10 * time.Second},
	Statements: sqlq.Statements{Ack: []string{
		// :attempt and :token check that this delivery still owns the row.
		"UPDATE mail_tasks SET state = 'sent', busy_till = NULL WHERE task_id = :id AND tries = :attempt AND busy_till = :token",
		"INSERT INTO mail_log (task_id, line) VALUES (:id, 'sent')",
	}},
}

func main() { dbserver.Postgres("sql-existing", run) }

func run(ctx context.Context, db *postgres.DB, out io.Writer) error {
	if _, err := db.Pool().Exec(ctx, old); err != nil {
		return err
	}
	a := app.NewWithoutDB(app.Config{}) // needs no tables of its own
	a.Runtime.Observe(&advice{out: out})
	a.Consume(db.Queue(tasks), 2, settle.JSON(func(_ context.Context, m mail, d *settle.Delivery) settle.Outcome {
		outcome := send(m, d.Attempt)
		fmt.Fprintf(out, "to %s, attempt %d: %v\n", m.To, d.Attempt, outcome)
		return outcome
	}), app.With(settle.Options{MaxAttempts: attempts, DeadLetter: "failed"}))

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	running := make(chan error, 1)
	go func() { running <- program.RunUntilFinished(ctx, a, 5) }()
	// Another application inserts a row without settle. The consumer finds it at its next poll.
	if _, err := db.Pool().Exec(ctx, `INSERT INTO mail_tasks (document) VALUES ('{"to": "late"}')`); err != nil {
		return err
	}
	if err := <-running; err != nil {
		return err
	}
	return report(ctx, db, out)
}

type mail struct{ To string }

// send stands in for the business logic.
func send(m mail, attempt int) settle.Outcome {
	switch {
	case m.To == "nobody":
		return settle.DeadLetter(errors.New("there is no such address"))
	case m.To == "down", m.To == "busy" && attempt == 1:
		return settle.RetryAfter(200*time.Millisecond, errors.New("the server is busy"))
	default:
		return settle.Ack()
	}
}

// report prints the application's own view of its tasks.
func report(ctx context.Context, db *postgres.DB, out io.Writer) error {
	rows, err := db.Pool().Query(ctx, `SELECT concat_ws(' ', document->>'to', 'is', state, trouble) FROM mail_tasks
		UNION ALL SELECT 'the log has ' || count(*) || ' lines' FROM mail_log`)
	if err != nil {
		return err
	}
	lines, err := pgx.CollectRows(rows, pgx.RowTo[string])
	for _, line := range lines {
		fmt.Fprintln(out, line)
	}
	return err
}

// advice prints settle's startup warnings about the table, such as a missing index.
type advice struct{ out io.Writer }

// Noticed implements settle.Observer.
func (a *advice) Noticed(n settle.Notice) {
	if n.Kind == settle.NoticeWeakened {
		fmt.Fprintln(a.out, "startup warning:", n.Err)
	}
}

// Received implements settle.Observer.
func (a *advice) Received(ctx context.Context, _ *settle.Delivery) context.Context { return ctx }

// Settled implements settle.Observer.
func (a *advice) Settled(context.Context, settle.Settled) {}
