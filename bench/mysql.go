package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
)

// mysqlServer is MySQL or MariaDB.
type mysqlServer struct{ name, variable string }

var (
	configuredMySQL   = mysqlServer{"mysql", "SETTLE_MYSQL_DSN"}
	configuredMariaDB = mysqlServer{"mariadb", "SETTLE_MARIADB_DSN"}

	mysqlPart   = configuredMySQL.part()
	mariadbPart = configuredMariaDB.part()
)

func (s mysqlServer) part() part {
	return part{name: s.name, about: s.about, comparisons: s.comparisons, extras: []extra{{"claim time by depth", s.depths}, {"idle cost", s.idle}}}
}

const mysqlConns = 16

// open returns a pool for hand-written loops. It uses READ COMMITTED and interpolates arguments,
// which saves one round trip per statement.
func (s mysqlServer) open() (*sql.DB, error) {
	dsn := os.Getenv(s.variable)
	if dsn == "" {
		return nil, noServiceError{s.variable + " names no server"}
	}
	config, err := mysqldriver.ParseDSN(dsn)
	if err != nil {
		return nil, err
	}
	config.InterpolateParams = true
	config.MultiStatements = true
	if config.Params == nil {
		config.Params = make(map[string]string)
	}
	isolation := "transaction_isolation"
	if s.name == "mariadb" {
		isolation = "tx_isolation"
	}
	config.Params[isolation] = "'READ-COMMITTED'"
	config.Params["time_zone"] = "'+00:00'"
	connector, err := mysqldriver.NewConnector(config)
	if err != nil {
		return nil, err
	}
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(mysqlConns)
	db.SetMaxIdleConns(mysqlConns)
	return db, nil
}

// about describes the server and the settings that determine the cost of a commit.
func (s mysqlServer) about(ctx context.Context) (string, error) {
	db, err := s.open()
	if err != nil {
		return "", err
	}
	defer db.Close()
	var about string
	err = db.QueryRowContext(ctx, `SELECT CONCAT(VERSION(), ', innodb_flush_log_at_trx_commit ', @@innodb_flush_log_at_trx_commit, ', sync_binlog ', @@sync_binlog,
		', log_bin ', @@log_bin, ', innodb_buffer_pool_size ', @@innodb_buffer_pool_size DIV 1048576, ' MB')`).Scan(&about)
	return map[string]string{"mysql": "MySQL ", "mariadb": "MariaDB "}[s.name] + about, err
}

func (s mysqlServer) comparisons() []comparison {
	pool := fmt.Sprintf("pool of %d", mysqlConns)
	ours := func(form sqlq.Form, o settle.Options, done string) contestant {
		settings := fmt.Sprintf("%d workers, pools of %d", o.Workers, mysqlConns)
		if o.BatchSize > 0 {
			settings += fmt.Sprintf(", batches of %d", o.BatchSize)
		}
		return contestant{name: "settle", settings: settings, done: done, prepare: func(ctx context.Context, n int) (run, error) {
			db, queue, err := s.queue(ctx, n, form)
			if err != nil {
				return run{}, err
			}
			return s.counted(ctx, n, runtimeRun(n, queue, o, func() { db.Close() }))
		}}
	}
	hand := func(settings, done string, form sqlq.Form, loops func(context.Context, *sql.DB) error) contestant {
		return contestant{name: "by hand", settings: settings + ", " + pool, done: done, prepare: func(ctx context.Context, n int) (run, error) {
			filled, _, err := s.queue(ctx, n, form)
			if err != nil {
				return run{}, err
			}
			filled.Close()
			db, err := s.open()
			if err != nil {
				return run{}, err
			}
			return s.counted(ctx, n, run{do: func(ctx context.Context) error { return loops(ctx, db) }, end: func() { db.Close() }})
		}}
	}
	locked := "the row's DELETE is committed in the transaction that locks it"
	fenced := "the row's DELETE is committed, fenced on its attempt and lease"
	return []comparison{
		{
			name: "lease, 8 workers", messages: 5000, base: "by hand",
			work: "Each worker leases a row and deletes it.",
			contestants: []contestant{
				ours(sqlq.Lease{}, settle.Options{Workers: 8}, fenced),
				hand("8 loops of BEGIN, SELECT .. FOR UPDATE SKIP LOCKED, UPDATE .. locked_until, COMMIT, then DELETE by id, attempt and locked_until", fenced, sqlq.Lease{}, leaseLoops),
			},
		},
		{
			name: "FIFO, a backlog of 50,000", messages: 2000, base: "no order",
			work: "Consume the first rows of a backlog. With FIFO, the rows of each key run in order.",
			contestants: []contestant{
				{name: "10 keys", settings: "FIFO, 8 workers", done: fenced, prepare: s.backlog(10)},
				{name: "1,000 keys", settings: "FIFO, 8 workers", done: fenced, prepare: s.backlog(1000)},
				{name: "no order", settings: "8 workers", done: fenced, prepare: s.backlog(0)},
			},
		},
		{
			name: "Priority, behind 40,000 delayed rows", messages: 2000, base: "none delayed",
			work: "Consume the first due rows of 50,000. The delayed rows have a higher priority.",
			contestants: []contestant{
				{name: "40,000 delayed", settings: "Priority, 8 workers", done: fenced, prepare: s.behind(40)},
				{name: "none delayed", settings: "Priority, 8 workers", done: fenced, prepare: s.behind(0)},
			},
		},
		{
			name: "row lock one by one, 8 workers", messages: 5000, base: "by hand",
			work: "Each worker locks a row in a transaction, deletes it and commits.",
			contestants: []contestant{
				ours(sqlq.RowLock{}, settle.Options{Workers: 8}, locked),
				hand("8 loops of BEGIN, SELECT .. FOR UPDATE SKIP LOCKED, DELETE, COMMIT", locked, sqlq.RowLock{}, rowLoops(1)),
			},
		},
		{
			name: "row lock in batches of 16, 8 workers", messages: 20000, base: "by hand",
			work: "Each worker locks 16 rows in a transaction, deletes them and commits.",
			contestants: []contestant{
				ours(sqlq.RowLock{}, settle.Options{Workers: 8, BatchSize: 16}, locked),
				hand("8 loops of BEGIN, SELECT .. LIMIT 16 FOR UPDATE SKIP LOCKED, DELETE .. IN, COMMIT", locked, sqlq.RowLock{}, rowLoops(16)),
			},
		},
		{
			name: "advisory lock, 8 workers", messages: 3000, base: "by hand",
			work: "Each worker takes a row's advisory lock, deletes the row and unlocks.",
			contestants: []contestant{
				ours(sqlq.AdvisoryLock{Key: "jobs-{id}"}, settle.Options{Workers: 8}, "the row's DELETE is committed on the connection that holds its lock"),
				hand("8 loops, a connection each: SELECT of 16 candidates, GET_LOCK without waiting on each until one succeeds, SELECT the row again, DELETE, RELEASE_LOCK", "the row's DELETE is committed on the connection that holds its lock", sqlq.AdvisoryLock{Key: "jobs-{id}"}, namedLoops),
			},
		},
	}
}

// backlog prepares runs on 50,000 rows that cycle through the given number of keys. Without keys, the
// queue is not FIFO.
func (s mysqlServer) backlog(keys int) func(context.Context, int) (run, error) {
	table := sqlq.Standard("bench_jobs", "bench")
	table.FIFO = keys > 0
	return s.filled(table, "msg_key", fmt.Sprint("b.i % ", max(keys, 1)))
}

// behind prepares runs on 50,000 rows. The given thousands of them have a higher priority and are due
// tomorrow.
func (s mysqlServer) behind(thousands int) func(context.Context, int) (run, error) {
	table := sqlq.Standard("bench_jobs", "bench")
	table.Priority = "priority"
	return s.filled(table, "priority, retry_after", fmt.Sprintf("a.i < %d, UTC_TIMESTAMP(6) + INTERVAL (a.i < %[1]d) DAY", thousands))
}

// filled prepares runs of 8 workers on 50,000 rows. values are the SQL expressions for the further
// columns. They may use a.i, the thousands of a row's number, and b.i, the remainder.
func (s mysqlServer) filled(table sqlq.Table, columns, values string) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		pool, db, err := s.without(ctx, "bench_jobs", mysql.Options{MaxConns: mysqlConns})
		if err != nil {
			return run{}, err
		}
		defer pool.Close()
		queue := db.Queue(table)
		if err := queue.CreateTable(ctx); err != nil {
			return run{}, err
		}
		_, err = pool.ExecContext(ctx, "INSERT INTO bench_jobs (queue, payload, "+columns+") WITH RECURSIVE d (i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM d WHERE i < 999) "+
			"SELECT 'bench', ?, "+values+" FROM d AS a, d AS b WHERE a.i < 50 ORDER BY a.i, b.i", payload)
		return runtimeRun(n, queue, settle.Options{Workers: 8}, func() { db.Close() }), err
	}
}

// counted adds the server's statement count to the notes of a run. It includes transaction
// statements.
func (s mysqlServer) counted(ctx context.Context, n int, r run) (run, error) {
	before, err := s.questions(ctx)
	if err != nil {
		return run{}, err
	}
	r.notes = func() map[string]float64 {
		after, err := s.questions(ctx)
		if err != nil {
			return nil
		}
		return map[string]float64{"statements": float64(after-before) / float64(n)}
	}
	return r, nil
}

// questions returns the number of statements that the server has received from clients.
func (s mysqlServer) questions(ctx context.Context) (int64, error) { return s.status(ctx, "Questions") }

// status returns one of the server's status counters.
func (s mysqlServer) status(ctx context.Context, of string) (n int64, err error) {
	db, err := s.open()
	if err != nil {
		return 0, err
	}
	defer db.Close()
	var name string
	err = db.QueryRowContext(ctx, "SHOW GLOBAL STATUS LIKE '"+of+"'").Scan(&name, &n)
	return n, err
}

// without drops a table, and opens both a pool for hand-written loops and a settle database.
func (s mysqlServer) without(ctx context.Context, table string, o mysql.Options) (*sql.DB, *mysql.DB, error) {
	plain, err := s.open()
	if err != nil {
		return nil, nil, err
	}
	if _, err := plain.ExecContext(ctx, "DROP TABLE IF EXISTS "+table); err != nil {
		return nil, nil, errors.Join(err, plain.Close())
	}
	db, err := mysql.Open(os.Getenv(s.variable), o)
	return plain, db, err
}

// queue recreates a table and fills it.
func (s mysqlServer) queue(ctx context.Context, n int, form sqlq.Form) (*mysql.DB, *mysql.Queue, error) {
	db, opened, err := s.without(ctx, "bench_jobs", mysql.Options{MaxConns: mysqlConns})
	if err != nil {
		return nil, nil, err
	}
	defer db.Close()
	table := sqlq.Standard("bench_jobs", "bench")
	table.Form = form
	queue := opened.Queue(table)
	if err := queue.CreateTable(ctx); err != nil {
		return nil, nil, err
	}
	if err := fill(ctx, queue, n); err != nil {
		return nil, nil, err
	}
	_, err = db.ExecContext(ctx, "ANALYZE TABLE bench_jobs")
	return opened, queue, err
}

const byHandLoops = 8

// handRow holds the columns that a hand-written loop reads.
type handRow struct {
	id, attempt int64
	headers     sql.NullString
	body        []byte
}

func selectRows(ctx context.Context, q interface {
	QueryContext(context.Context, string, ...any) (*sql.Rows, error)
}, rest string,
) (all []handRow, err error) {
	rows, err := q.QueryContext(ctx, fmt.Sprintf("SELECT id, attempt, headers, payload FROM bench_jobs WHERE queue = ? AND retry_after <= UTC_TIMESTAMP(6) %s", rest), "bench")
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	for rows.Next() {
		var r handRow
		if err := rows.Scan(&r.id, &r.attempt, &r.headers, &r.body); err != nil {
			return nil, err
		}
		all = append(all, r)
	}
	return all, rows.Err()
}

func rowLoops(batch int) func(context.Context, *sql.DB) error {
	return func(ctx context.Context, db *sql.DB) error {
		return loop(byHandLoops, func() (bool, error) {
			tx, err := db.BeginTx(ctx, nil)
			if err != nil {
				return false, err
			}
			defer tx.Rollback()
			rows, err := selectRows(ctx, tx, fmt.Sprintf("ORDER BY retry_after, id LIMIT %d FOR UPDATE SKIP LOCKED", batch))
			if err != nil || len(rows) == 0 {
				return false, err
			}
			ids := make([]any, len(rows))
			marks := ""
			for i, r := range rows {
				ids[i] = r.id
				marks += ",?"
			}
			if _, err := tx.ExecContext(ctx, "DELETE FROM bench_jobs WHERE id IN ("+marks[1:]+")", ids...); err != nil {
				return false, err
			}
			return true, tx.Commit()
		})
	}
}

// leaseLoops runs hand-written loops that claim rows with leases.
func leaseLoops(ctx context.Context, db *sql.DB) error {
	return loop(byHandLoops, func() (bool, error) {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return false, err
		}
		defer tx.Rollback()
		rows, err := selectRows(ctx, tx, "AND (locked_until IS NULL OR locked_until <= UTC_TIMESTAMP(6)) ORDER BY retry_after, id LIMIT 1 FOR UPDATE SKIP LOCKED")
		if err != nil || len(rows) == 0 {
			return false, err
		}
		r := rows[0]
		until := time.Now().UTC().Add(30 * time.Second).Format("2006-01-02 15:04:05.000000")
		if _, err := tx.ExecContext(ctx, "UPDATE bench_jobs SET attempt = attempt + 1, locked_until = ? WHERE id = ?", until, r.id); err != nil {
			return false, err
		}
		if err := tx.Commit(); err != nil {
			return false, err
		}
		done, err := db.ExecContext(ctx, "DELETE FROM bench_jobs WHERE id = ? AND attempt = ? AND locked_until = ?", r.id, r.attempt+1, until)
		if err != nil {
			return false, err
		}
		if n, err := done.RowsAffected(); err != nil || n != 1 {
			return false, errors.Join(err, errors.New("a lease was lost"))
		}
		return true, nil
	})
}

// namedLoops runs hand-written loops that claim rows with GET_LOCK.
func namedLoops(ctx context.Context, db *sql.DB) error {
	conns := make(chan *sql.Conn, byHandLoops)
	for range byHandLoops {
		conn, err := db.Conn(ctx)
		if err != nil {
			return err
		}
		defer conn.Close()
		conns <- conn
	}
	return loop(byHandLoops, func() (bool, error) {
		conn := <-conns
		defer func() { conns <- conn }()
		rows, err := selectRows(ctx, conn, "ORDER BY retry_after, id LIMIT 16")
		if err != nil || len(rows) == 0 {
			return false, err
		}
		for _, r := range rows {
			name := fmt.Sprintf("bench/jobs-%d", r.id)
			var got sql.NullInt64
			if err := conn.QueryRowContext(ctx, "SELECT GET_LOCK(?, 0)", name).Scan(&got); err != nil {
				return false, err
			}
			if got.Int64 != 1 {
				continue
			}
			still, err := selectRows(ctx, conn, fmt.Sprintf("AND id = %d", r.id))
			if err == nil && len(still) > 0 {
				_, err = conn.ExecContext(ctx, "DELETE FROM bench_jobs WHERE id = ?", r.id)
			}
			if err != nil {
				return false, err
			}
			return true, conn.QueryRowContext(ctx, "SELECT RELEASE_LOCK(?)", name).Scan(&got)
		}
		return true, nil
	})
}

// depths measures claims at the head of queues of several depths.
func (s mysqlServer) depths(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "Time per message for 8 workers to consume the first %d messages of a queue. Rounds: 5.\n\n", atHead)
	hand, err := s.open()
	if err != nil {
		return err
	}
	defer hand.Close()
	for _, f := range forms {
		db, queue, err := s.queue(ctx, 0, f.form)
		if err != nil {
			return err
		}
		rows := [][]string{{f.name + ", waiting rows", "time/message", "ratio to first row"}}
		var first time.Duration
		waiting := 0
		for _, depth := range []int{1_000, 10_000, 100_000} {
			depth /= scale
			if err := doubleRows(ctx, hand, waiting, depth+atHead); err != nil {
				return err
			}
			waiting = depth + atHead
			if _, err := hand.ExecContext(ctx, "ANALYZE TABLE bench_jobs"); err != nil {
				return err
			}
			var all []time.Duration
			for range 5 {
				start := time.Now()
				if err := runtimeRun(atHead, queue, settle.Options{Workers: 8}, nil).do(ctx); err != nil {
					return err
				}
				all = append(all, time.Since(start)/atHead)
				if err := fill(ctx, queue, atHead); err != nil {
					return err
				}
			}
			w.keepTimes(fmt.Sprint(f.name, ", ", depth), "a message", all...)
			took := medianOf(all)
			if first == 0 {
				first = took
			}
			rows = append(rows, []string{fmt.Sprint(depth), took.String(), fmt.Sprintf("%.2f", float64(took)/float64(first))})
		}
		db.Close()
		table(w, rows)
	}
	return nil
}

// doubleRows grows the table from have to want rows.
func doubleRows(ctx context.Context, db *sql.DB, have, want int) error {
	for have < want {
		var err error
		if have < 1000 {
			_, err = db.ExecContext(ctx, "INSERT INTO bench_jobs (queue, payload) VALUES (?, ?)", "bench", payload)
			have++
		} else {
			n := min(have, want-have, 100_000)
			_, err = db.ExecContext(ctx, fmt.Sprintf("INSERT INTO bench_jobs (queue, payload) SELECT queue, payload FROM bench_jobs LIMIT %d", n))
			have += n
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// idle measures the cost of an empty queue.
func (s mysqlServer) idle(ctx context.Context, w *sheet, _ int) error {
	const span = 10 * time.Second
	fmt.Fprintf(w, "Statements per second for one empty queue with default settings, over %v.\n\n", span)
	rows := [][]string{{"form", "workers", "statements/s"}}
	for _, f := range forms {
		db, queue, err := s.queue(ctx, 0, f.form)
		if err != nil {
			return err
		}
		var before, after int64
		err = idleRun(ctx, queue, func() {
			if before, err = s.questions(ctx); err == nil {
				wait(ctx, span)
				after, err = s.questions(ctx)
			}
		})
		if err != nil {
			return err
		}
		db.Close()
		const ofOurs = 3 // statements of the second measurement itself: its connection's settings and its query
		rate := float64(after-before-ofOurs) / span.Seconds()
		w.keep(f.name, "statements a second", rate)
		rows = append(rows, []string{f.name, "8", fmt.Sprintf("%.1f", rate)})
	}
	table(w, rows)
	return nil
}
