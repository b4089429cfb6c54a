package main

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

var oncePart = part{name: "once", about: aboutPostgres, comparisons: onceComparisons}

const (
	onceCallers = 8
	seenBefore  = 10 // the last 1/seenBefore of the messages are duplicates
)

func onceComparisons() []comparison {
	pool := fmt.Sprintf("pool of %d", postgresConns)
	const handled = "the handler's row is committed with the inbox record, or that record already existed"
	return []comparison{
		{
			name: "publish with a key", messages: 5000, base: "by hand",
			work: "8 goroutines publish one message with a unique key per call. The second half of the messages are duplicates.",
			contestants: []contestant{
				{name: "settle", settings: "Publish with a unique key, " + pool, prepare: keyed(settleKeys, 1)},
				{name: "by hand", settings: "INSERT .. ON CONFLICT DO NOTHING on the same table, " + pool, prepare: keyed(keysByHand, 1)},
				{name: "river", settings: "UniqueOpts.ByArgs with one unique field, " + pool, prepare: keyed(riverKeys, 1)},
			},
		},
		{
			name: "inbox", messages: 5000, base: "by hand",
			work: "8 workers write one row for each distinct message. The last tenth of the messages are duplicates.",
			contestants: []contestant{
				{name: "settle", settings: "inbox.Handle on the in-memory broker, 8 workers, " + pool, done: handled, prepare: settleInbox},
				{name: "by hand", settings: "8 loops over a slice: BEGIN, INSERT the inbox record ON CONFLICT DO NOTHING, INSERT, COMMIT, on the same tables, " + pool, done: handled, prepare: inboxByHand},
			},
		},
	}
}

// keyPublisher publishes one message per key. count returns the number of stored messages.
type keyPublisher struct {
	publish func(ctx context.Context, keys []string) error
	count   counter
	end     func()
}

// keyed prepares runs that publish n messages in batches, with each key used twice.
func keyed(open func(context.Context) (keyPublisher, error), batch int) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		p, err := open(ctx)
		if err != nil {
			return run{}, err
		}
		different := min(n, max(1, n/2/batch)*batch) // whole batches, so that two with the same keys have them in the same order
		const calls = 4 * onceCallers                // untimed calls that open connections and prepare statements
		var first atomic.Int64
		if err := loop(onceCallers, func() (bool, error) {
			call := first.Add(1)
			if call > calls {
				return false, nil
			}
			keys := make([]string, batch)
			for i := range keys {
				keys[i] = fmt.Sprintf("first %d.%d", call, i)
			}
			return true, p.publish(ctx, keys)
		}); err != nil {
			return run{}, err
		}
		return run{end: p.end, check: p.count.is(different + calls*batch), do: func(ctx context.Context) error {
			var next atomic.Int64
			return loop(onceCallers, func() (bool, error) {
				to := int(next.Add(int64(batch)))
				var keys []string
				for i := to - batch; i < min(to, n); i++ {
					keys = append(keys, strconv.Itoa(i%different))
				}
				if len(keys) == 0 {
					return false, nil
				}
				return true, p.publish(ctx, keys)
			})
		}}, nil
	}
}

func rowsOf(db interface {
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
}, table string,
) counter {
	return func(ctx context.Context) (n int, err error) {
		err = db.QueryRow(ctx, "SELECT count(*) FROM "+table).Scan(&n)
		return n, err
	}
}

func settleKeys(ctx context.Context) (keyPublisher, error) {
	db, queue, pool, _, err := postgresQueue(ctx, 0, sqlq.Lease{})
	if err != nil {
		return keyPublisher{}, err
	}
	pool.Close()
	return keyPublisher{
		publish: func(ctx context.Context, keys []string) error {
			messages := make([]settle.Message, len(keys))
			for i, key := range keys {
				messages[i] = settle.Message{Type: messageType, Body: payload, Unique: settle.Unique{Key: key}}
			}
			return queue.Publish(ctx, messages...)
		},
		count: rowsOf(db.Pool(), "bench_jobs"), end: func() { db.Close() },
	}, nil
}

func keysByHand(ctx context.Context) (keyPublisher, error) {
	db, _, pool, _, err := postgresQueue(ctx, 0, sqlq.Lease{})
	if err != nil {
		return keyPublisher{}, err
	}
	db.Close()
	const conflict = " ON CONFLICT (queue, unique_key) WHERE unique_key IS NOT NULL DO NOTHING"
	return keyPublisher{
		publish: func(ctx context.Context, keys []string) error {
			if len(keys) == 1 {
				_, err := pool.Exec(ctx, "INSERT INTO bench_jobs (queue, headers, payload, unique_key) VALUES ($1, $2, $3, $4)"+conflict, "bench", typeHeader, payload, keys[0])
				return err
			}
			_, err := pool.Exec(ctx, "INSERT INTO bench_jobs (queue, headers, payload, unique_key) "+
				"SELECT $1, headers::jsonb, body, key FROM unnest($2::text[], $3::bytea[], $4::text[]) AS m (headers, body, key)"+conflict,
				"bench", slices.Repeat([]string{typeHeader}, len(keys)), slices.Repeat([][]byte{payload}, len(keys)), keys)
			return err
		},
		count: rowsOf(pool, "bench_jobs"), end: pool.Close,
	}, nil
}

type riverKeyed struct {
	Key  string `json:"key" river:"unique"`
	Body []byte `json:"body"`
}

func (riverKeyed) Kind() string { return "keyed" }

func riverKeys(ctx context.Context) (keyPublisher, error) {
	pool, _, driver, err := riverTable(ctx)
	if err != nil {
		return keyPublisher{}, err
	}
	client, err := river.NewClient(driver, &river.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return keyPublisher{}, err
	}
	options := &river.InsertOpts{UniqueOpts: river.UniqueOpts{ByArgs: true}}
	return keyPublisher{
		publish: func(ctx context.Context, keys []string) error {
			if len(keys) == 1 {
				_, err := client.Insert(ctx, riverKeyed{keys[0], payload[:150]}, options) // 200 bytes in base64
				return err
			}
			jobs := make([]river.InsertManyParams, len(keys))
			for i, key := range keys {
				jobs[i] = river.InsertManyParams{Args: riverKeyed{key, payload[:150]}, InsertOpts: options}
			}
			_, err := client.InsertMany(ctx, jobs)
			return err
		},
		count: rowsOf(pool, "river_job"), end: pool.Close,
	}, nil
}

// booked creates an inbox table and the table that its handlers write to.
func booked(ctx context.Context) (*postgres.DB, *inbox.Box[pgx.Tx], error) {
	dsn, err := postgresDSN()
	if err != nil {
		return nil, nil, err
	}
	db, err := postgres.Open(dsn, postgres.Options{MaxConns: postgresConns})
	if err != nil {
		return nil, nil, err
	}
	_, err = db.Pool().Exec(ctx, "DROP TABLE IF EXISTS bench_inbox, bench_booked; CREATE TABLE bench_booked (id text, body bytea)")
	box := inbox.New(db, inbox.Options{Consumer: "bench", Table: "bench_inbox"})
	if err == nil {
		err = box.CreateTable(ctx)
	}
	return db, box, err
}

const book = "INSERT INTO bench_booked (id, body) VALUES ($1, $2)"

// bookedOnce adds the check that each distinct message has one row.
func bookedOnce(r run, db *postgres.DB, different int) run {
	r.check = rowsOf(db.Pool(), "bench_booked").is(different)
	return r
}

func settleInbox(ctx context.Context, n int) (run, error) {
	db, box, err := booked(ctx)
	if err != nil {
		return run{}, err
	}
	different := n - n/seenBefore
	queue := new(settlemem.Broker).Queue("bench")
	for i := range n {
		if err := queue.Publish(ctx, settle.Message{ID: strconv.Itoa(i % different), Body: payload}); err != nil {
			return run{}, err
		}
	}
	return bookedOnce(untilAcknowledged(n, func(rt *settle.Runtime) {
		box.Handle(rt, queue, func(ctx context.Context, tx pgx.Tx, d *settle.Delivery) settle.Outcome {
			if _, err := tx.Exec(ctx, book, d.ID, d.Body); err != nil {
				return settle.Retry(err)
			}
			return settle.Ack()
		}, settle.Options{Workers: onceCallers})
	}, func() { db.Close() }), db, different), nil
}

func inboxByHand(ctx context.Context, n int) (run, error) {
	db, _, err := booked(ctx)
	if err != nil {
		return run{}, err
	}
	different := n - n/seenBefore
	handle := func(ctx context.Context, id string) error {
		tx, err := db.Pool().Begin(ctx)
		if err != nil {
			return err
		}
		defer tx.Rollback(ctx)
		mark, err := tx.Exec(ctx, "INSERT INTO bench_inbox (consumer, id) VALUES ($1, $2) ON CONFLICT DO NOTHING", "bench", id)
		if err != nil || mark.RowsAffected() == 0 {
			return err
		}
		if _, err := tx.Exec(ctx, book, id, payload); err != nil {
			return err
		}
		return tx.Commit(ctx)
	}
	var next atomic.Int64
	return bookedOnce(run{end: func() { db.Close() }, do: func(ctx context.Context) error {
		return loop(onceCallers, func() (bool, error) {
			i := int(next.Add(1)) - 1
			if i >= n {
				return false, nil
			}
			return true, handle(ctx, strconv.Itoa(i%different))
		})
	}}, db, different), nil
}
