package postgres

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// customQueue runs ddl and returns a queue on the table named own.
func customQueue(t *testing.T, db *DB, ddl string, f sqlq.Form) *Queue {
	t.Helper()
	sqltest.Exec(t, &db.db, ddl)
	return db.Queue(sqltest.In(sqlq.Table{
		Name: "own", ID: "id", Payload: "body", Attempt: "try", RetryAfter: "due", LockedUntil: "lock", Headers: "head", Key: "key",
	}, f))
}

const oddDDL = `CREATE TABLE own (id bigserial PRIMARY KEY, body bytea, try %s, due timestamptz, lock timestamptz, head text, key int)`

// Every row is delivered and can be settled, and none blocks the others.
func TestCustomTable_DeliversUnusualRows(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct {
		name    string
		try     string // the type of the Attempt column
		values  string // body, try, due, head, key
		body    string
		attempt int
		next    int
	}{
		{"a NULL payload", "int", "NULL, 1, NULL, NULL, NULL", "", 1, 2},
		{"any bytes", "int", `'\x00ff', 1, NULL, NULL, NULL`, "\x00\xff", 1, 2},
		{"attempt NULL", "int", "'x', NULL, NULL, NULL, NULL", "x", 1, 2},
		{"attempt 0", "int", "'x', 0, NULL, NULL, NULL", "x", 1, 2},
		{"attempt -7", "int", "'x', -7, NULL, NULL, NULL", "x", 1, 2},
		{"attempt 4", "bigint", "'x', 4, NULL, NULL, NULL", "x", 4, 5},
		{"the highest smallint", "smallint", "'x', 32767, NULL, NULL, NULL", "x", math.MaxInt16, math.MaxInt16},
		{"the highest integer", "int", "'x', 2147483647, NULL, NULL, NULL", "x", math.MaxInt32, math.MaxInt32},
		{"a bigint beyond an integer", "bigint", "'x', 9223372036854775807, NULL, NULL, NULL", "x", math.MaxInt32, math.MaxInt32},
		{"headers that are no JSON", "int", "'x', 1, NULL, '{', NULL", "x", 1, 2},
		{"headers that are a list", "int", "'x', 1, NULL, '[1]', NULL", "x", 1, 2},
		{"headers null", "int", "'x', 1, NULL, 'null', NULL", "x", 1, 2},
		{"a key that is a number", "int", "'x', 1, NULL, NULL, 5", "x", 1, 2},
		{"due since ever", "int", "'x', 1, '-infinity', NULL, NULL", "x", 1, 2},
		{"due before all times", "int", "'x', 1, '4713-01-01 BC', NULL, NULL", "x", 1, 2},
	} {
		for _, f := range forms() {
			t.Run(fmt.Sprintf("%s %T", c.name, f), func(t *testing.T) {
				t.Parallel()
				db := fresh(t, Options{})
				q := customQueue(t, db, fmt.Sprintf(oddDDL, c.try), f)
				sqltest.Exec(t, &db.db, "INSERT INTO own (body, try, due, head, key) VALUES ("+c.values+"), ('good', 1, now(), NULL, NULL), ('never', 1, 'infinity', NULL, NULL)")
				want := sqltest.UnusualRow{
					Body:              c.body,
					Attempt:           c.attempt,
					NextAttempt:       c.next,
					Tolerance:         1,
					UnreadableHeaders: strings.HasPrefix(c.name, "headers that are"),
				}
				want.Check(t, q, settle.Registration{Workers: 3})
				assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM own"))
			})
		}
	}
}

func TestIDsOfEveryType(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, c := range []struct {
		ddl  string
		id   string // SQL
		text string
		is   any
	}{
		{"bigint PRIMARY KEY", "9223372036854775807", "9223372036854775807", int64(math.MaxInt64)},
		{"integer PRIMARY KEY", "-1", "-1", int64(-1)},
		{"smallint UNIQUE", "7", "7", int64(7)},
		{"uuid PRIMARY KEY", "'6f1ff2ee-9c0a-4b57-8d3f-2c9d0c2f8f10'", "6f1ff2ee-9c0a-4b57-8d3f-2c9d0c2f8f10", "6f1ff2ee-9c0a-4b57-8d3f-2c9d0c2f8f10"},
		{"text PRIMARY KEY", `'it''s; "so" \'`, `it's; "so" \`, `it's; "so" \`},
		{"varchar(20) PRIMARY KEY", "'ü'", "ü", "ü"},
		{"char(4) PRIMARY KEY", "'ab'", "ab", "ab"},
		{"bytea PRIMARY KEY", `'\x00ff'`, `\x00ff`, `\x00ff`},
		{"numeric PRIMARY KEY", "12345678901234567890.5", "12345678901234567890.5", "12345678901234567890.5"},
	} {
		for _, f := range forms() {
			t.Run(fmt.Sprintf("%s %T", c.ddl, f), func(t *testing.T) {
				t.Parallel()
				db := fresh(t, Options{})
				sqltest.Exec(t, &db.db, "CREATE TABLE own (id "+c.ddl+", body text, lock timestamptz, try int, due timestamptz DEFAULT now())")
				sqltest.Exec(t, &db.db, "INSERT INTO own (id, body) VALUES ("+c.id+", 'x')")
				table := sqltest.In(sqlq.Table{Name: "own", ID: "id", Payload: "body", LockedUntil: "lock", Attempt: "try", RetryAfter: "due"}, f)
				sqltest.CheckIDType(t, db.Queue(table).Queue, c.text, c.is, retry, ack)
			})
		}
	}
}

// TestTimesOfEveryPrecision uses time columns that round. The rounded lease must still match, and a
// delay must not become shorter.
func TestTimesOfEveryPrecision(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, typ := range []string{"timestamptz", "timestamp", "timestamptz(3)", "timestamptz(0)", "timestamp(1)"} {
		t.Run(typ, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, "postgres")
			db := openURL(t, withParam(h.url, "timezone", "America/St_Johns"), Options{})
			sqltest.Exec(t, &db.db, "CREATE TABLE own (id bigserial PRIMARY KEY, body text, try int, due "+typ+", lock "+typ+", done "+typ+")")
			table := sqlq.Table{Name: "own", ID: "id", Payload: "body", Attempt: "try", RetryAfter: "due", LockedUntil: "lock", ProcessedAt: "done", Form: sqlq.Lease{For: 2 * time.Second}}
			q := db.Queue(table)
			c := sqltest.Open(t, q, settle.Registration{})
			zone := ""
			if !strings.Contains(typ, "tz") {
				zone = " AT TIME ZONE 'UTC'"
			}
			for range 5 {
				require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("x")}))
				var d *settle.Delivery
				require.Eventually(t, func() bool { d = sqltest.Receive(t, c, 1)[0]; return true }, deadline, time.Millisecond)
				const delay = 1500 * time.Millisecond
				before := sqltest.One[time.Time](t, &db.db, "SELECT statement_timestamp()")
				require.NoError(t, sqltest.Settle(c, d, settle.Verdict{Action: settle.ActionRetry, Delay: delay}), "the rounded lease token still matches")
				left := sqltest.One[float64](t, &db.db, "SELECT extract(epoch FROM due"+zone+" - $1::timestamptz) FROM own WHERE done IS NULL", before)
				assert.GreaterOrEqual(t, left, delay.Seconds(), "the delay is not shortened")
				assert.GreaterOrEqual(t, sqltest.One[float64](t, &db.db, "SELECT extract(epoch FROM due"+zone+") FROM own WHERE done IS NULL"), 0.0)
				sqltest.Exec(t, &db.db, "UPDATE own SET due = NULL WHERE done IS NULL")
				require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
			}
			// The lease must also match after a renewal.
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("x")}))
			d := sqltest.Receive(t, c, 1)[0]
			first := sqltest.One[string](t, &db.db, "SELECT lock::text FROM own WHERE done IS NULL")
			sqltest.Eventually(t, &db.db, true, "SELECT lock::text <> $1 FROM own WHERE done IS NULL", first)
			require.NoError(t, sqltest.Settle(c, d, ack))
			assert.Equal(t, 6, sqltest.One[int](t, &db.db, "SELECT count(*) FROM own WHERE abs(extract(epoch FROM statement_timestamp() - done"+zone+")) < 60"), "processed now, in UTC where there is no zone")
			n, err := q.Purge(t.Context(), 0)
			require.NoError(t, err)
			assert.LessOrEqual(t, n, int64(6))
		})
	}
}

func TestPublish_RejectsOnlyMessagesThatDoNotFit(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	sqltest.Exec(t, &db.db, `CREATE TABLE own (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), kind varchar(5), body jsonb NOT NULL, level smallint, key int, head jsonb)`)
	q := db.Queue(sqlq.Table{Name: "own", ID: "id", Payload: "body", Group: "kind", GroupValue: "main", Priority: "level", Key: "key", Headers: "head", Form: sqlq.RowLock{}})
	err := q.Publish(t.Context(),
		settle.Message{Body: []byte(`{"a":1}`)},
		settle.Message{Body: []byte(`not JSON`)},
		settle.Message{Body: []byte(`{"b":2}`), Priority: 3, Key: "42", ID: "x", Headers: settle.Headers{"h": "v"}},
		settle.Message{Body: []byte(`{}`), Priority: 100_000},
		settle.Message{Body: []byte(`{}`), To: "too long for it"},
		settle.Message{Body: []byte(`{}`), Key: "no number"},
		settle.Message{Body: []byte(`{}`), Headers: settle.Headers{"h": "\x00"}},
		settle.Message{Body: []byte(`{}`), Delay: time.Second},
	)
	var p *settle.PublishError
	require.ErrorAs(t, err, &p)
	var failed []int
	for _, f := range p.Failed {
		failed = append(failed, f.Index)
		assert.True(t, settle.IsPermanent(f.Err), "%v", f.Err)
	}
	assert.Equal(t, []int{1, 3, 4, 5, 6, 7}, failed)
	c := sqltest.Open(t, q, settle.Registration{Workers: 2})
	d := sqltest.Receive(t, c, 1)[0]
	assert.JSONEq(t, `{"b":2}`, string(d.Body), "by priority")
	assert.Equal(t, "42", d.Key)
	assert.Equal(t, "x", d.ID)
	assert.Equal(t, "v", d.Headers.Get("h"))
	assert.JSONEq(t, `{"a":1}`, string(sqltest.Receive(t, c, 1)[0].Body))
}

func TestPublish_NoticesWidenedColumns(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, &db.db, "CREATE TYPE queues AS ENUM ('main'); ALTER TABLE jobs ALTER queue TYPE queues USING queue::queues, ALTER msg_key TYPE varchar(5)")
	sqltest.AcceptsAfterColumnChange(t, q.Publish, settle.Message{Key: "more than five"}, func() { sqltest.Exec(t, &db.db, "ALTER TABLE jobs ALTER msg_key TYPE varchar(50)") })
	sqltest.AcceptsAfterColumnChange(t, q.Publish, settle.Message{To: "refunds"}, func() { sqltest.Exec(t, &db.db, "ALTER TYPE queues ADD VALUE 'refunds'") })
}

// A table with an INSERT rule cannot take a message with a unique key. The error names the rule,
// even for a publisher that started before the rule was created.
func TestPublish_InsertRuleRejectsOnlyUniqueMessages(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	publish := func(key string) error {
		return q.Publish(t.Context(), settle.Message{}, settle.Message{Unique: settle.Unique{Key: key}}, settle.Message{})
	}
	require.NoError(t, publish("a"))
	sqltest.Exec(t, &db.db, "CREATE TABLE log (id bigint); CREATE RULE log AS ON INSERT TO jobs DO ALSO INSERT INTO log VALUES (1)")
	require.Error(t, publish("b"), "this failure reloads the table layout")
	for _, key := range []string{"b", "c"} {
		var refused *settle.PublishError
		require.ErrorAs(t, publish(key), &refused)
		require.Len(t, refused.Failed, 1)
		assert.Equal(t, 1, refused.Failed[0].Index)
		assert.True(t, settle.IsPermanent(refused.Failed[0].Err))
		assert.ErrorContains(t, refused.Failed[0].Err, `rule "log" ON INSERT`)
	}
	assert.Equal(t, 3+4, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
	assert.Contains(t, strings.Join(sqltest.OpenWarnings(t, q, settle.Options{}), ""), `rule "log" ON INSERT of table jobs`)
}

func TestNames_AreQuotedAndGroupsAreBound(t *testing.T) {
	t.Parallel()
	long := strings.Repeat("g", 10_000)
	tiers := map[string]services.Tiers{long: extendedLocks}
	for _, group := range []string{long, `'; DROP TABLE jobs; --`, `$1 :group ?`, `\`} {
		eachFormIn(t, tiers[group], func(table *sqlq.Table) {
			table.Name = `t"; DROP TABLE x; --$1 :id $25`
			table.GroupValue = group
			table.Group = `q"'`
		}, func(t *testing.T, db *DB, q *Queue) {
			require.NoError(t, q.CreateTable(t.Context()), "a second time")
			sqltest.Publish(t, q, "a")
			c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 2, DeadLetter: group + "d"})
			d := sqltest.Receive(t, c, 1)[0]
			require.NoError(t, sqltest.Settle(c, d, settle.Verdict{Action: settle.ActionDeadLetter, Cause: errors.New("it's\x00\xff")}))
			assert.Equal(t, group+"d", sqltest.One[string](t, &db.db, `SELECT "q""'" FROM `+quote(q.Table().Name)))
		})
	}
}

// A partitioned table works if its ids are unique.
func TestAPartitionedTable(t *testing.T) {
	t.Parallel()
	for _, f := range forms() {
		t.Run(fmt.Sprintf("%T", f), func(t *testing.T) {
			extendedLocks.Declare(t, sqltest.FormName(f))
			db := fresh(t, Options{})
			sqltest.Exec(t, &db.db, `CREATE TABLE own (id bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, body text, try int, due timestamptz, lock timestamptz, head jsonb, key text) PARTITION BY HASH (id)`)
			for i := range 3 {
				sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE TABLE own%d PARTITION OF own FOR VALUES WITH (MODULUS 3, REMAINDER %d)", i, i))
			}
			sqltest.Exec(t, &db.db, "CREATE INDEX ON own (due, id)")
			q := db.Queue(sqltest.In(sqlq.Table{Name: "own", ID: "id", Payload: "body", Attempt: "try", RetryAfter: "due", LockedUntil: "lock"}, f))
			sqltest.Publish(t, q, "a", "b", "c", "d", "e", "f", "g")
			c := sqltest.Open(t, q, settle.Registration{Workers: 2})
			assert.Equal(t, []string{"a", "b", "c", "d", "e", "f", "g"}, sqltest.Drain(t, c, 7))
		})
	}
}

// A partitioned table supports neither CONCURRENTLY nor a unique index without the partition key.
// Warnings and Diff must not suggest them.
func TestDiff_IsRunnableOnPartitionedTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	sqltest.Exec(t, &db.db, `CREATE TABLE jobs (id bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, queue text NOT NULL, payload bytea NOT NULL, headers jsonb, msg_key text, attempt int NOT NULL DEFAULT 1,
		retry_after timestamptz NOT NULL DEFAULT now(), locked_until timestamptz, created_at timestamptz DEFAULT now(), expires_at timestamptz, unique_key text, cause text) PARTITION BY HASH (id)`)
	sqltest.Exec(t, &db.db, "CREATE TABLE jobs_0 PARTITION OF jobs FOR VALUES WITH (MODULUS 1, REMAINDER 0)")
	q := db.Queue(sqlq.Standard("jobs", "main"))
	var warnings []string
	sqltest.Open(t, q, settle.Registration{Notify: func(n settle.Notice) { warnings = append(warnings, n.Err.Error()) }})
	assert.Contains(t, strings.Join(warnings, "\n"), "remove Table.Unique")
	assert.NotContains(t, strings.Join(warnings, "\n"), "CONCURRENTLY")
	lacks, err := q.Diff(t.Context())
	require.NoError(t, err)
	require.Contains(t, lacks, "CREATE INDEX")
	sqltest.Exec(t, &db.db, lacks)
	lacks, err = q.Diff(t.Context())
	require.NoError(t, err)
	assert.Empty(t, lacks)
}

// A message without a key is accepted. A message with a key fails with an explanation.
func TestPublish_WithGeneratedKeyColumn(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	sqltest.Exec(t, &db.db, `CREATE TABLE orders (id bigint GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY, body jsonb, due timestamptz NOT NULL DEFAULT now(), lock timestamptz, try int NOT NULL,
		customer text GENERATED ALWAYS AS (body->>'customer') STORED)`)
	q := db.Queue(sqlq.Table{Name: "orders", ID: "id", Payload: "body", Attempt: "try", RetryAfter: "due", LockedUntil: "lock", Key: "customer", FIFO: true})
	sqltest.Publish(t, q, `{"customer": "7"}`)
	err := q.Publish(t.Context(), settle.Message{Body: []byte(`{}`), Key: "8"})
	require.ErrorContains(t, err, "is generated")
	c := sqltest.Open(t, q, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	require.Equal(t, "7", d.Key)
	require.NoError(t, sqltest.Settle(c, d, retry))
	require.Len(t, sqltest.Drain(t, c, 1), 1)
}

// The routing trigger makes the INSERT report no rows, although the rows are stored.
func TestPublish_ToInheritancePartitions(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	db := fresh(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	sqltest.Exec(t, &db.db, `CREATE TABLE jobs_new (PRIMARY KEY (id)) INHERITS (jobs);
		CREATE FUNCTION place() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO jobs_new SELECT NEW.*; RETURN NULL; END $$;
		CREATE TRIGGER place BEFORE INSERT ON jobs FOR EACH ROW EXECUTE FUNCTION place()`)
	sqltest.Publish(t, q, "a", "b")
	assert.Equal(t, []string{"a", "b"}, sqltest.Drain(t, sqltest.Open(t, q, settle.Registration{}), 2))
}

// No statement has a parameter for the current time, so a host with a wrong clock cannot claim rows
// early.
func TestSQL_NeverUsesProcessClock(t *testing.T) {
	t.Parallel()
	for _, g := range goldens() {
		db := fresh(t, Options{})
		if g.Table.Schema != "" {
			g.Table.Schema = ""
		}
		text, err := g.Create(t, &db.db).SQL(t.Context(), settle.Options{})
		require.NoError(t, err)
		for line := range strings.Lines(text) {
			if strings.HasPrefix(line, "-- ") {
				assert.NotContains(t, line, ":now", g.Name)
			}
		}
	}
}

func TestTheRecommendedTable(t *testing.T) {
	sqltest.Standard(t, func(t testing.TB) *engine.Database { return &fresh(t, Options{}).db }, sqlq.Lease{}, sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"})
}

func TestUniqueKeys(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	sqltest.Unique(t, func(t testing.TB) *engine.Database { return &fresh(t, Options{}).db }, sqlq.Lease{}, sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"})
}

func TestDeadLetter_CopiesColumnsAddedAtRuntime(t *testing.T) {
	t.Parallel()
	sqltest.DeadLetterCopiesNewColumns(t, func(t testing.TB) *engine.Database { return &fresh(t, Options{}).db }, sqlq.Lease{}, sqlq.RowLock{}, sqlq.AdvisoryLock{Key: "jobs-{id}"})
}

func TestExpires(t *testing.T) {
	t.Parallel()
	sqltest.Expires(t, &fresh(t, Options{}).db, "timestamptz")
}

// Two publishers insert the same keys in opposite order. The server aborts the one that waited
// first, and its messages must still be published.
func TestPublish_RetriesUniqueKeyDeadlock(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	q := sqltest.Create(t, &db.db, sqlq.Standard("jobs", "main"))
	keyed := func(key string) settle.Message { return settle.Message{Unique: settle.Unique{Key: key}} }
	other := func() error { // fails if a slow machine makes this transaction the deadlock victim
		tx, err := db.Pool().Begin(t.Context())
		require.NoError(t, err)
		defer tx.Rollback(t.Context())
		require.NoError(t, q.PublishIn(t.Context(), Tx(tx), keyed("b")))
		published := make(chan error, 1)
		go func() { published <- q.Publish(t.Context(), keyed("a"), keyed("b")) }()
		defer func() { assert.NoError(t, <-published) }()
		defer tx.Rollback(t.Context())
		require.Eventually(t, func() bool {
			return sqltest.One[int](t, &db.db, "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'") > 0
		}, time.Minute, time.Millisecond)
		if err := q.PublishIn(t.Context(), Tx(tx), keyed("a")); err != nil {
			return err
		}
		return tx.Commit(t.Context())
	}
	for other() != nil {
		sqltest.Exec(t, &db.db, "DELETE FROM jobs")
	}
	assert.Equal(t, 2, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
}
