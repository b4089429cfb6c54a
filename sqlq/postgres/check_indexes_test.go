package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// metered opens the database with auto_explain enabled. The returned counter sums the pages that
// its statements read.
func metered(t *testing.T, url string) (*DB, *atomic.Int64) {
	t.Helper()
	return meteredConfig(t, parseConfig(t, url))
}

// meteredConfig is metered for a pool's configuration.
func meteredConfig(t *testing.T, config *pgxpool.Config) (*DB, *atomic.Int64) {
	t.Helper()
	var pages atomic.Int64
	for name, value := range map[string]string{
		"session_preload_libraries": "auto_explain", "auto_explain.log_min_duration": "0", "auto_explain.log_analyze": "on", "auto_explain.log_timing": "off",
		"auto_explain.log_buffers": "on", "auto_explain.log_format": "json", "auto_explain.log_level": "notice", "client_min_messages": "notice",
	} {
		config.ConnConfig.RuntimeParams[name] = value
	}
	config.ConnConfig.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		text := n.Message
		for i := range text {
			if text[i] != '{' {
				continue
			}
			var explained struct {
				Plan struct {
					Hit  int64 `json:"Shared Hit Blocks"`
					Read int64 `json:"Shared Read Blocks"`
				}
			}
			if json.Unmarshal([]byte(text[i:]), &explained) == nil {
				pages.Add(explained.Plan.Hit + explained.Plan.Read)
			}
			return
		}
	}
	config.MaxConns = 20
	return wrapConfig(t, config, Options{}), &pages
}

// medianPages returns the median number of pages read to claim and ack one row.
func medianPages(t *testing.T, c settle.Consumer, pages *atomic.Int64) int64 {
	t.Helper()
	var all []int64
	for range 21 {
		before := pages.Load()
		require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
		all = append(all, pages.Load()-before)
	}
	slices.Sort(all)
	require.NotZero(t, all[0], "auto_explain reported nothing")
	return all[len(all)/2]
}

// assertSimilarCost asserts that after is at most 1.5 times before, plus an allowance for each
// index growing one level deeper.
func assertSimilarCost(t *testing.T, after, before int64, what string) {
	t.Helper()
	t.Logf("pages read: %d; %s: %d", before, what, after)
	assert.LessOrEqual(t, float64(after), 1.5*float64(before)+12, what)
}

// scaled returns n, or all in make test-all.
func scaled(n, all int) int {
	if services.All() {
		return all
	}
	return n
}

// fill inserts due rows into jobs, and as many rows each that are delayed, processed or in another
// group.
func fill(t *testing.T, db *DB, table sqlq.Table, rows int) {
	t.Helper()
	insert := func(group, due, more, values string) {
		sqltest.Exec(t, &db.db, fmt.Sprintf("INSERT INTO jobs (queue, payload, msg_key, retry_after%s) SELECT '%s', 'x', 'k' || i %% 50, now() %s%s FROM generate_series(1, %d) AS i", more, group, due, values, rows))
	}
	if table.ProcessedAt != "" {
		insert("main", "- interval '2 days'", ", processed_at", ", now()")
	}
	if table.Priority != "" {
		insert("main", "+ interval '1 day'", ", priority", ", 9")
	}
	insert("main", "+ interval '1 day'", "", "")
	insert("other", "- interval '1 day'", "", "")
	insert("main", "- interval '1 day' + i * interval '1 millisecond'", "", "")
}

// The cost is the number of pages read, with 1,000 due rows and with many more.
func TestClaim_CostIsIndependentOfBacklog(t *testing.T) {
	services.Extended(t)
	for name, change := range map[string]func(*sqlq.Table){
		"plain": nil,
		"full": func(table *sqlq.Table) {
			table.Priority = "priority"
			table.ProcessedAt = "processed_at"
		},
		"FIFO": func(table *sqlq.Table) {
			table.FIFO = true
			table.Form = sqlq.Lease{For: time.Minute}
		},
	} {
		for _, f := range forms() {
			t.Run(fmt.Sprintf("%s %T", name, f), func(t *testing.T) {
				t.Parallel()
				if _, lease := f.(sqlq.Lease); name == "FIFO" && !lease {
					return // FIFO requires a lease
				}
				var before int64
				for _, rows := range []int{1_000, scaled(10_000, 300_000)} {
					inForm(t, f, change, func(t *testing.T, db *DB, q *Queue) {
						fill(t, db, q.Table(), rows)
						theirs, pages := metered(t, db.Pool().Config().ConnString())
						c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{})
						after := medianPages(t, c, pages)
						if rows == 1_000 {
							before = after
							return
						}
						assertSimilarCost(t, after, before, fmt.Sprintf("%d rows", rows))
					})
				}
			})
		}
	}
}

// ANALYZE ran while all rows were delayed, so the planner believes that none is due.
func TestClaim_CostIsIndependentOfStaleStatistics(t *testing.T) {
	services.Extended(t)
	const insert = "INSERT INTO jobs (queue, payload, msg_key, retry_after) SELECT 'main', 'x', 'k' || i %% 50, now() %s + i * interval '1 millisecond' FROM generate_series(1, 50000) AS i"
	for name, change := range map[string]func(*sqlq.Table){
		"plain": nil,
		"FIFO":  func(table *sqlq.Table) { table.FIFO = true },
		"runs": func(table *sqlq.Table) {
			table.FIFO = true
			table.Runs = true
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inForm(t, sqlq.Lease{For: time.Minute}, change, func(t *testing.T, db *DB, q *Queue) {
				measure := func() int64 {
					theirs, pages := metered(t, db.Pool().Config().ConnString())
					c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{})
					return medianPages(t, c, pages)
				}
				sqltest.Exec(t, &db.db, "ALTER TABLE jobs SET (autovacuum_enabled = false)")
				sqltest.Exec(t, &db.db, fmt.Sprintf(insert, "+ interval '1 day'"))
				sqltest.Exec(t, &db.db, "ANALYZE jobs")
				sqltest.Exec(t, &db.db, fmt.Sprintf(insert, "- interval '1 day'"))
				stale := measure()
				sqltest.Exec(t, &db.db, "ANALYZE jobs")
				assertSimilarCost(t, stale, measure(), "before the analysis")
			})
		})
	}
}

// All rows of a claim have the same lease time. A batch ack must find them by id, even if the
// statistics say that the index on the lease is empty.
func TestSettle_FindsRowsByID(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	onFakeClock(t, func(t *testing.T, db *DB) {
		table := sqlq.Standard("jobs", "main")
		table.IDType = "varchar(32)"
		table.FIFO = true
		table.Runs = true
		table.Form = sqlq.Lease{For: time.Minute}
		newQueue(t, db, table)
		const batch = 256
		sqltest.Exec(t, &db.db, "INSERT INTO jobs (id, queue, payload) SELECT md5(i::text), 'main', 'x' FROM generate_series(1, 10000) AS i")
		_, err := db.Pool().Exec(t.Context(), "VACUUM ANALYZE jobs")
		require.NoError(t, err)
		theirs, pages := meteredOnFakeClock(t, db)
		c := sqltest.Open(t, theirs.Queue(table), settle.Registration{Workers: 1, Batch: batch})
		for range 10 { // the server switches to a generic plan after a few runs
			ds := sqltest.Receive(t, c, batch)
			before := pages.Load()
			for _, err := range sqltest.SettleAll(c, ack, ds...) {
				require.NoError(t, err)
			}
			assert.Less(t, pages.Load()-before, int64(6*batch), "pages read")
		}
	})
}

// The check for in-flight rows of a key must search by key, even if the statistics say that no row
// has a key.
func TestClaim_LooksUpBusyKeysByIndex(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	table := sqlq.Standard("jobs", "main")
	table.FIFO = true
	table.Runs = true
	table.Form = sqlq.Lease{For: time.Minute}
	db := fresh(t, Options{})
	newQueue(t, db, table)
	sqltest.Exec(t, &db.db, "ALTER TABLE jobs SET (autovacuum_enabled = off); INSERT INTO jobs (queue, payload) SELECT 'main', 'x' FROM generate_series(1, 10000)")
	sqltest.Exec(t, &db.db, "VACUUM ANALYZE jobs")
	theirs, pages := metered(t, db.Pool().Config().ConnString())
	c := sqltest.Open(t, theirs.Queue(table), settle.Registration{Workers: 1, Batch: 256})
	for range 12 { // the server switches to a generic plan after a few runs
		sqltest.SettleAll(c, ack, sqltest.Receive(t, c, 256)...)
	}
	sqltest.Exec(t, &db.db, "DELETE FROM jobs")
	const keyed = "INSERT INTO jobs (queue, payload, msg_key) SELECT 'main', 'x', gen_random_uuid() FROM generate_series(1, %d)"
	sqltest.Exec(t, &db.db, fmt.Sprintf(keyed, 500))
	before := medianPages(t, c, pages)
	sqltest.Exec(t, &db.db, fmt.Sprintf(keyed, 3000))
	assertSimilarCost(t, medianPages(t, c, pages), before, "3,000 keys more")
}

func TestClaimAndSettle_UseGenericPlans(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	fill(t, db, q.Table(), 5_000)
	sqltest.Exec(t, &db.db, "ANALYZE jobs")
	c := sqltest.Open(t, q, settle.Registration{})
	for range 100 {
		ackAll(t, c, sqltest.Receive(t, c, 2)...)
	}
	kept := map[string]int{"UPDATE % SKIP LOCKED%": 0, "DELETE %unnest%": 0}
	for _, conn := range db.db.DB.(*pool).p.AcquireAllIdle(t.Context()) {
		for like := range kept {
			var n int
			assert.NoError(t, conn.QueryRow(t.Context(), "SELECT coalesce(sum(generic_plans), 0) FROM pg_prepared_statements WHERE statement LIKE $1", like).Scan(&n))
			kept[like] += n
		}
		conn.Release()
	}
	for like, n := range kept {
		assert.Greater(t, n, 50, "%s with a generic plan", like)
	}
}

// Claims must not scan the deleted rows that an old snapshot keeps in the table. A row that is
// inserted before the claim position must still be found.
func TestClaim_SkipsDeadTuplesPinnedByOldSnapshot(t *testing.T) {
	services.Extended(t)
	gone := scaled(6_000, 150_000)
	eachFormOnFakeClock(t, func(t *testing.T, db *DB, q *Queue) {
		const insert = "INSERT INTO jobs (queue, payload) SELECT 'main', 'x' FROM generate_series(1, $1)"
		theirs, pages := meteredOnFakeClock(t, db)
		const batch = 500
		c := sqltest.Open(t, theirs.Queue(q.Table()), settle.Registration{Workers: 1, Batch: batch})
		sqltest.Exec(t, &db.db, insert, 1000)
		before := medianPages(t, c, pages)

		old, err := db.Pool().BeginTx(t.Context(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
		require.NoError(t, err)
		defer old.Rollback(t.Context())
		_, err = old.Exec(t.Context(), "SELECT count(*) FROM jobs")
		require.NoError(t, err)
		sqltest.Exec(t, &db.db, insert, gone)
		for range gone / batch {
			for _, err := range sqltest.SettleAll(c, ack, sqltest.Receive(t, c, batch)...) {
				require.NoError(t, err)
			}
		}
		sqltest.Exec(t, &db.db, insert, 1000)
		assertSimilarCost(t, medianPages(t, c, pages), before, fmt.Sprintf("after %d rows that are gone", gone))

		sqltest.Exec(t, &db.db, "INSERT INTO jobs (queue, payload, retry_after) VALUES ('main', 'below', now() - interval '1 hour')")
		require.Eventually(t, func() bool {
			d := sqltest.Receive(t, c, 1)[0]
			require.NoError(t, sqltest.Settle(c, d, ack))
			return string(d.Body) == "below"
		}, deadline, 10*time.Millisecond, "the row arrives before the backlog is drained")
		left := sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs")
		assert.NotZero(t, left)
		for left > 0 {
			ds := sqltest.Receive(t, c, batch)
			for _, err := range sqltest.SettleAll(c, ack, ds...) {
				require.NoError(t, err)
			}
			left -= len(ds)
		}
	})
}

// The pool that Open creates disables scans and sorts for claims. Handlers and DB.Pool keep the
// default settings.
func TestPlannerSettings_ApplyOnlyToClaims(t *testing.T) {
	services.Extended(t)
	const set = "SELECT concat_ws(' ', current_setting('enable_seqscan'), current_setting('enable_bitmapscan'), current_setting('enable_sort'))"
	eachForm(t, nil, func(t *testing.T, db *DB, q *Queue) {
		assert.Equal(t, "off off off", sqltest.One[string](t, &db.db, set))
		var users string
		require.NoError(t, db.Pool().QueryRow(t.Context(), set).Scan(&users))
		assert.Equal(t, "on on on", users)
		for _, own := range []bool{true, false} {
			theirs := q
			if !own {
				pool, err := pgxpool.New(t.Context(), withParam(db.Pool().Config().ConnString(), "pool_max_conns", "8"))
				require.NoError(t, err)
				defer pool.Close()
				wrapped, err := Wrap(pool, Options{})
				require.NoError(t, err)
				defer wrapped.Close()
				theirs = wrapped.Queue(q.Table())
			}
			sqltest.Publish(t, q, "a")
			handlers := make(chan string, 1)
			stop := handleTx(t, theirs, func(ctx context.Context, tx pgx.Tx, _ *settle.Delivery) settle.Outcome {
				var got string
				err := tx.QueryRow(ctx, set).Scan(&got)
				handlers <- got
				if err != nil {
					return settle.Drop(err)
				}
				return settle.Ack()
			}, settle.Options{Workers: 1})
			assert.Equal(t, "on on on", <-handlers)
			require.NoError(t, stop())
		}
	})
}

// Running the SQL in the warnings must resolve them.
func TestOpen_WarnsOfMissingIndexes(t *testing.T) {
	services.Extended(t)
	for _, g := range goldens() {
		if g.DDL != "" {
			continue
		}
		g.Table.Schema = ""
		t.Run(g.Name, func(t *testing.T) {
			db := newHome(t, services.Postgres).open(t, Options{})
			q := g.Create(t, &db.db)
			require.Empty(t, sqltest.OpenWarnings(t, q, g.Options()), "the recommended indexes serve")
			drop := sqltest.One[string](t, &db.db, "SELECT coalesce(string_agg('DROP INDEX ' || indexname, ';'), 'SELECT 1') FROM pg_indexes WHERE schemaname = current_schema() AND tablename = 'jobs' AND indexname NOT LIKE '%pkey'")
			sqltest.Exec(t, &db.db, drop)
			warnings := sqltest.OpenWarnings(t, q, g.Options())
			if len((&schema.Table{Table: g.Table}).Indexes()) == 0 {
				require.Empty(t, warnings, "the primary key is the order of claims")
				return
			}
			require.NotEmpty(t, warnings)
			for _, s := range warnings {
				_, create, ok := strings.Cut(s, "; run: ")
				require.True(t, ok, s)
				sqltest.Exec(t, &db.db, create)
			}
			assert.Empty(t, sqltest.OpenWarnings(t, q, g.Options()))
		})
	}
}

// A session with a message in flight polls for cancel requests. That poll must not scan the table.
func TestCancel_PollUsesIndex(t *testing.T) {
	services.Extended(t)
	inFormOnFakeClock(t, sqlq.RowLock{}, processed, func(t *testing.T, db *DB, q *Queue) {
		fill(t, db, q.Table(), 10_000)
		theirs, pages := meteredOnFakeClock(t, db)
		queue := theirs.Queue(q.Table())
		c := sqltest.Open(t, queue, settle.Registration{})
		d := sqltest.Receive(t, c, 1)[0]
		_, err := queue.Get(t.Context(), d.ID) // loads the table layout, as the first poll would
		require.NoError(t, err)
		before := pages.Load()
		require.Eventually(t, func() bool { return pages.Load() > before }, deadline, time.Millisecond, "the session polls while a message is in flight")
		assert.Less(t, pages.Load()-before, int64(30), "pages read by one poll")
		require.NoError(t, sqltest.Settle(c, d, ack))
	})
}

func TestExplain_LeavesNoPreparedStatement(t *testing.T) {
	services.Extended(t)
	db := fresh(t, Options{})
	c, err := db.pool.Acquire(t.Context())
	require.NoError(t, err)
	defer c.Release()
	_, err = explain(t.Context(), c.Conn(), "SELECT 1 + $1::int", 1)
	require.NoError(t, err)
	_, err = explain(t.Context(), c.Conn(), "SELECT 1 + $1::int", 2)
	require.Error(t, err)
	var left int
	require.NoError(t, c.QueryRow(t.Context(), "SELECT count(*) FROM pg_prepared_statements WHERE name = 'settle_explain'").Scan(&left))
	assert.Zero(t, left)
}

// A batch ack waits for another transaction that updates all its rows. PostgreSQL then re-evaluates
// each row, and only the row whose attempt changed loses its lease.
func TestSettle_RechecksFenceAfterLockWait(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	inForm(t, sqlq.Lease{For: time.Minute}, nil, func(t *testing.T, db *DB, q *Queue) {
		insertDue(t, db, 4)
		c := sqltest.Open(t, q, settle.Registration{Workers: 4})
		ds := sqltest.Receive(t, c, 4)
		other, err := db.Pool().Begin(t.Context())
		require.NoError(t, err)
		defer other.Rollback(t.Context())
		_, err = other.Exec(t.Context(), "UPDATE jobs SET cause = 'seen', attempt = attempt + CAST(id = 3 AS integer)")
		require.NoError(t, err)
		settled := make(chan []error, 1)
		go func() { settled <- sqltest.SettleAll(c, ack, ds...) }()
		require.Eventually(t, func() (waits bool) {
			return other.QueryRow(t.Context(), "SELECT EXISTS (SELECT 1 FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid)))").Scan(&waits) == nil && waits
		}, sqltest.Deadline, time.Millisecond)
		require.NoError(t, other.Commit(t.Context()))
		for i, err := range <-settled {
			if ds[i].ID == "3" {
				assert.ErrorIs(t, err, settle.ErrLeaseLost)
			} else {
				assert.NoError(t, err)
			}
		}
		var left []int64
		require.NoError(t, db.Pool().QueryRow(t.Context(), "SELECT array_agg(id) FROM jobs").Scan(&left))
		assert.Equal(t, []int64{3}, left)
	})
}
