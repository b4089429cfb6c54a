package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// consumeParts returns the headline parts that consume a backlog.
func consumeParts() []part {
	const workers, takes = 100, 10 * time.Millisecond
	pg := postgresDatabase
	river := func(workers int, takes time.Duration) contestant {
		return contestant{name: "River", role: rolePeer, prepare: riverJobs(workers, takes)}
	}
	const loopName = "batched SQL loop"
	deleting := func(d database, loops, messages int, work string, peers ...contestant) part {
		return headlinePart(consumeSet, d.name, d.about, comparison{
			name: d.title + ", 100 workers, rows deleted", work: work, messages: messages, base: loopName,
			contestants: append([]contestant{
				{name: "settle", prepare: d.consume(standardTable(), settleTable(settle.Options{Workers: workers}, 0))},
				{name: loopName, role: roleRaw, prepare: d.consume(standardTable(), deleteLoops(loops, workers/loops))},
			}, peers...),
		})
	}
	fewWorkers := func(d database) part {
		options := jobOptions(presetWorkers)
		options.MaxCrashes = 3 // as in the app
		return headlinePart(consumeSet, fmt.Sprint(d.name, "-", presetWorkers), d.about, comparison{
			name: fmt.Sprintf("%s, %d workers, rows deleted", d.title, presetWorkers), messages: 2000, span: 2, base: loopName,
			work: "settle has the app's options. The loop leases 250 rows at a time on each of 2 connections.",
			contestants: []contestant{
				{name: "settle", prepare: d.consume(standardTable(), settleTable(options, 0))},
				{name: loopName, role: roleRaw, prepare: d.consume(standardTable(), deleteLoops(2, 250))},
			},
		})
	}
	ahead := keptTable()
	ahead.ClaimAhead = workers
	r := configuredRabbit
	p := configuredPulsar
	return []part{
		headlinePart(consumeSet, "postgres", pg.about, comparison{
			name: "PostgreSQL, 2,000 workers, rows kept", messages: 20_000, span: 2, base: loopName,
			work: "The loop leases 250 rows at a time on each of 8 connections. River has the fetch settings of `presets-postgres`.",
			contestants: []contestant{
				{name: "settle", prepare: pg.consume(keptTable(), settleTable(settle.Options{Workers: manyWorkers}, 0))},
				{name: loopName, role: roleRaw, prepare: pg.consume(keptTable(), keepLoops(8, manyWorkers/8))},
				river(manyWorkers, 0),
			},
		}),
		headlinePart(consumeSet, "postgres-jobs", pg.about, comparison{
			name: "PostgreSQL, 2,000 workers, job presets", messages: 20_000, span: 2, base: "River",
			work: "settle uses `sqlq.Jobs` and `settle.JobOptions`, so it keeps each job with its record. River has the same settings as above.",
			contestants: []contestant{
				{name: "settle", prepare: pg.consume(jobsTable(), settleTable(jobOptions(manyWorkers), 0))},
				river(manyWorkers, 0),
			},
		}),
		headlinePart(consumeSet, "postgres-10ms", pg.about, comparison{
			name: "PostgreSQL, 100 workers, 10 ms handlers, rows kept", messages: 2000, span: 1.5, base: "River",
			work:  "The ideal is 100 workers that are never idle. River has the same fetch settings.",
			ideal: workers / takes.Seconds(),
			contestants: []contestant{
				{name: "settle", prepare: pg.consume(keptTable(), settleTable(settle.Options{Workers: workers}, takes))},
				{name: fmt.Sprint("ClaimAhead ", ahead.ClaimAhead), prepare: pg.consume(ahead, settleTable(settle.Options{Workers: workers}, takes))},
				river(workers, takes),
			},
		}),
		deleting(mysqlDatabase, 4, 2000, "The loop leases 25 rows at a time on each of 4 connections."),
		deleting(mariadbDatabase, 4, 2000, "The loop is the same as on MySQL."),
		fewWorkers(mysqlDatabase),
		fewWorkers(mariadbDatabase),
		deleting(sqliteDatabase, 1, 3000, "The loop leases 100 rows at a time. goqite runs 100 loops of `Receive` and `Delete`.",
			contestant{name: "goqite", role: rolePeer, prepare: func(ctx context.Context, n int) (run, error) { return goqiteLoops(ctx, n, workers) }}),
		headlinePart(consumeSet, "rabbit", aboutRabbit, comparison{
			name: "RabbitMQ quorum queue, 1 worker", messages: 6000, base: "amqp091-go",
			work: fmt.Sprintf("The prefetch count is %d. The raw client acks 32 messages at a time.", rabbitPrefetch),
			contestants: []contestant{
				{name: "settle", prepare: consumeQuorum(r.settle)},
				{name: "amqp091-go", role: roleRaw, prepare: consumeQuorum(r.raw(32))},
				{name: "Watermill", role: rolePeer, prepare: consumeQuorum(r.watermill)},
			},
		}),
		headlinePart(consumeSet, "pulsar", aboutPulsar, comparison{
			name: "Pulsar, 1 worker, confirmed acks", messages: 200_000, span: 3, warmUps: 1, base: "unconfirmed acks",
			work: "The subscription is Shared, and the producer batched the messages. The raw client runs with its default grouped acks, which the broker does not confirm, and with `AckWithResponse`. It then acks only whole producer batches, while settle also acks parts of a batch.",
			contestants: []contestant{
				{name: "settle", prepare: p.consume(true, p.acked(p.settle(1)))},
				{name: "unconfirmed acks", role: roleRaw, prepare: p.consume(true, p.raw(false))},
				{name: "confirmed acks", role: roleRaw, prepare: p.consume(true, p.acked(p.raw(true)))},
			},
		}),
	}
}

// tableConsumer completes the n messages of a table.
type tableConsumer func(ctx context.Context, t *queueTable, n int) error

// consume prepares runs on a table with n ready messages.
func (d database) consume(table sqlq.Table, consumer tableConsumer) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		t, err := d.create(ctx, table, n)
		if err != nil {
			return run{}, err
		}
		r := run{do: func(ctx context.Context) error { return consumer(ctx, t, n) }, check: sqlCount(t.sql, "bench_jobs").is(0), end: t.end}
		if table.ProcessedAt != "" {
			r.check = sqlCount(t.sql, "bench_jobs WHERE processed_at IS NOT NULL").is(n)
		}
		return r, sqlCount(t.sql, "bench_jobs").is(n)(ctx)
	}
}

func settleTable(options settle.Options, takes time.Duration) tableConsumer {
	return func(ctx context.Context, t *queueTable, n int) error {
		return drain(ctx, new(settle.Runtime), n, t.queue, options, takes)
	}
}

// keepLoops leases a batch of rows on PostgreSQL with one statement, and completes it with another.
func keepLoops(loops, batch int) tableConsumer {
	claim := fmt.Sprintf(`UPDATE bench_jobs SET attempt = attempt + 1, locked_until = now() + interval '30 seconds'
		WHERE id = ANY (ARRAY (SELECT id FROM bench_jobs WHERE queue = 'bench' AND processed_at IS NULL AND retry_after <= now()
			AND (locked_until IS NULL OR locked_until <= now()) ORDER BY retry_after, id LIMIT %d FOR UPDATE SKIP LOCKED))
		RETURNING id, attempt, headers, payload`, batch)
	return func(ctx context.Context, t *queueTable, _ int) error {
		received := startClock(ctx)
		return loop(loops, func() (bool, error) {
			rows, _ := t.pgx.Query(ctx, claim) // CollectRows returns the error
			ids, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (id int64, err error) {
				err = row.Scan(&id, new(int), new([]byte), new([]byte))
				return id, err
			})
			if err != nil || len(ids) == 0 {
				return false, err
			}
			received()
			_, err = t.pgx.Exec(ctx, "UPDATE bench_jobs SET processed_at = now(), locked_until = NULL WHERE id = ANY($1)", ids)
			return true, err
		})
	}
}

// deleteLoops leases a batch of rows on MySQL, MariaDB or SQLite in one transaction, and then
// deletes it with one statement.
func deleteLoops(loops, batch int) tableConsumer {
	return func(ctx context.Context, t *queueTable, _ int) error {
		received := startClock(ctx)
		return loop(loops, func() (bool, error) {
			ids, err := t.lease(ctx, batch)
			if err != nil || ids == "" {
				return false, err
			}
			received()
			_, err = t.sql.ExecContext(ctx, "DELETE FROM bench_jobs WHERE id IN ("+ids+")")
			return true, err
		})
	}
}

// lease leases up to batch rows and returns their ids, separated by commas.
func (t *queueTable) lease(ctx context.Context, batch int) (string, error) {
	query := fmt.Sprintf("SELECT id, attempt, headers, payload FROM bench_jobs WHERE queue = 'bench' AND retry_after <= %s "+
		"AND (locked_until IS NULL OR locked_until <= %[1]s) ORDER BY retry_after, id LIMIT %d", t.now, batch)
	if t.name != "sqlite" {
		query += " FOR UPDATE SKIP LOCKED"
	}
	tx, err := t.sql.BeginTx(ctx, nil)
	if err != nil {
		return "", err
	}
	defer tx.Rollback()
	rows, err := tx.QueryContext(ctx, query)
	if err != nil {
		return "", err
	}
	defer rows.Close()
	var ids []string
	for rows.Next() {
		var r handRow
		if err := rows.Scan(&r.id, &r.attempt, &r.headers, &r.body); err != nil {
			return "", err
		}
		ids = append(ids, strconv.FormatInt(r.id, 10))
	}
	if err := rows.Err(); err != nil || len(ids) == 0 {
		return "", err
	}
	list := strings.Join(ids, ",")
	if _, err := tx.ExecContext(ctx, fmt.Sprintf("UPDATE bench_jobs SET attempt = attempt + 1, locked_until = %s WHERE id IN (%s)", t.after("30"), list)); err != nil {
		return "", err
	}
	return list, tx.Commit()
}

// consumeQuorum prepares runs on a quorum queue with n messages.
func consumeQuorum(consumer func(queue string, n int) run) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		queue, s, err := quorumSink()
		if err != nil {
			return run{}, err
		}
		if err := s.publish(ctx, n, 1, 1000); err != nil {
			s.end()
			return run{}, err
		}
		// AMQP does not confirm acks, so the last ones may be lost when the connection closes.
		return run{do: consumer(queue, n).do, check: s.count.between(0, rabbitPrefetch), end: s.end}, nil
	}
}

// acked adds the check that the subscription's backlog is empty.
func (s pulsarServer) acked(consumer func(topic string, n int) (run, error)) func(string, int) (run, error) {
	return func(topic string, n int) (run, error) {
		r, err := consumer(topic, n)
		r.check = s.stat(topic, func(s topicStats) int { return s.Subscriptions[pulsarSubscription].MsgBacklog }).is(0)
		return r, err
	}
}
