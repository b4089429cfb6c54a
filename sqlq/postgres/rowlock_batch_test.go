package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// lockerOfA selects the id of the last transaction that locked or changed the row "a".
const lockerOfA = "SELECT xmax::text FROM jobs WHERE payload = 'a'"

func processed(table *sqlq.Table) { table.ProcessedAt = "processed_at" }

// threeLocked opens a session and gives it a batch of three rows, the second of which is "bad".
func threeLocked(t *testing.T, q *Queue) (settle.Consumer, []*settle.Delivery) {
	t.Helper()
	c := sqltest.Open(t, q, settle.Registration{Workers: 1, Batch: 3, MaxParked: 10})
	ds := sqltest.Receive(t, c, 3)
	require.Equal(t, []string{"a", "bad", "c"}, sqltest.Bodies(ds))
	return c, ds
}

// settleAroundBad settles a batch of three whose second row is rejected. It reports whether the
// other rows stayed locked throughout.
func settleAroundBad(t *testing.T, db *DB, c settle.Consumer, v settle.Verdict, ds []*settle.Delivery) (kept bool) {
	t.Helper()
	claim := sqltest.One[string](t, &db.db, lockerOfA)
	errs := sqltest.SettleAll(c, v, ds...)
	require.NoError(t, errs[0])
	require.True(t, settle.IsRefused(errs[1]), "%v", errs[1])
	require.NoError(t, errs[2])
	return sqltest.One[string](t, &db.db, "SELECT pg_xact_status($1::text::xid8)", claim) == "committed"
}

// Each case rejects the ack of one row. No other session may get the rest of the batch meanwhile.
func TestRowLock_RejectedAckKeepsBatchLocked(t *testing.T) {
	t.Parallel()
	const (
		refuse = `CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			IF OLD.payload = 'bad' AND (TG_OP = 'DELETE' OR to_jsonb(NEW) ->> 'processed_at' IS NOT NULL) THEN RAISE EXCEPTION 'not this one'; END IF;
			RETURN COALESCE(NEW, OLD); END $$`
		below = "CREATE TRIGGER refuse BEFORE DELETE ON part FOR EACH ROW EXECUTE FUNCTION refuse()"
		own   = "DELETE FROM jobs WHERE id = :id AND 1 / (octet_length(payload) - 3) < 1"
	)
	for name, tc := range map[string]struct {
		change func(*sqlq.Table)
		ddl    []string
	}{
		"a trigger on DELETE": {nil, []string{refuse, "CREATE TRIGGER refuse BEFORE DELETE ON jobs FOR EACH ROW EXECUTE FUNCTION refuse()"}},
		"a trigger on UPDATE": {processed, []string{refuse, "CREATE TRIGGER refuse BEFORE UPDATE ON jobs FOR EACH ROW EXECUTE FUNCTION refuse()"}},
		"a foreign key": {nil, []string{
			"CREATE TABLE notes (job bigint REFERENCES jobs)", "INSERT INTO notes SELECT id FROM jobs WHERE payload = 'bad'",
		}},
		"a rule": {nil, []string{
			"CREATE TABLE log (payload bytea CHECK (payload <> 'bad'))", "CREATE RULE log AS ON DELETE TO jobs DO ALSO INSERT INTO log VALUES (OLD.payload)",
		}},
		"a trigger of a table that inherits": {nil, []string{
			"CREATE TABLE part () INHERITS (jobs)", "INSERT INTO part SELECT * FROM ONLY jobs", "DELETE FROM ONLY jobs", refuse, below,
		}},
		"a trigger of a partition": {nil, []string{
			"ALTER TABLE jobs RENAME TO old", "CREATE TABLE jobs (LIKE old INCLUDING DEFAULTS INCLUDING IDENTITY, PRIMARY KEY (id)) PARTITION BY HASH (id)",
			"CREATE TABLE part PARTITION OF jobs FOR VALUES WITH (MODULUS 1, REMAINDER 0)", "INSERT INTO jobs OVERRIDING SYSTEM VALUE SELECT * FROM old", refuse, below,
		}},
		"a constraint":      {processed, []string{"ALTER TABLE jobs ADD CHECK (processed_at IS NULL OR payload <> 'bad')"}},
		"an ack of its own": {func(table *sqlq.Table) { table.Statements.Ack = []string{own} }, nil},
		"an event":          {func(table *sqlq.Table) { table.Events = map[string][]string{"done": {own}} }, nil},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "a trigger on DELETE" && name != "a foreign key" {
				services.Extended(t)
			}
			t.Parallel()
			inForm(t, sqlq.RowLock{}, tc.change, func(t *testing.T, db *DB, q *Queue) {
				sqltest.Publish(t, q, "a", "bad", "c")
				for _, ddl := range tc.ddl {
					sqltest.Exec(t, &db.db, ddl)
				}
				c, ds := threeLocked(t, q)
				verdict := ack
				if q.Table().Events != nil {
					verdict = settle.Verdict{Action: settle.ActionEvent, Event: &settle.NamedEvent{Name: "done"}}
				}
				require.True(t, settleAroundBad(t, db, c, verdict, ds))
			})
		})
	}
}

// Policies do not apply to the table's owner, so the consumer uses another role.
func TestRowLock_AckRejectedByPolicyKeepsBatchLocked(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{}))
	sqltest.Publish(t, q, "a", "bad", "c")
	sqltest.Exec(t, &db.db, `ALTER TABLE jobs ENABLE ROW LEVEL SECURITY; CREATE POLICY every ON jobs USING (true);
		CREATE POLICY not_bad ON jobs AS RESTRICTIVE FOR DELETE USING (1 / (octet_length(payload) - 3) < 1)`)
	c, ds := threeLocked(t, openURL(t, h.role(t, db, ""), Options{}).Queue(q.Table()))
	require.True(t, settleAroundBad(t, db, c, ack, ds))
}

// A trigger is added while a session runs. Only the first affected batch may have to lock its other
// rows again.
func TestRowLock_AdaptsWhenTableStartsRejectingAcks(t *testing.T) {
	t.Parallel()
	db, q := rowLock(t, Options{})
	sqltest.Publish(t, q, "a", "bad", "c")
	c, ds := threeLocked(t, q)
	refuseBad(t, db)
	settleAroundBad(t, db, c, ack, ds)

	sqltest.Exec(t, &db.db, "TRUNCATE jobs")
	sqltest.Publish(t, q, "a", "bad", "c")
	ds = sqltest.Receive(t, c, 3)
	require.Len(t, ds, 3)
	require.True(t, settleAroundBad(t, db, c, ack, ds))
}

// If no ack can be rejected, the locking transaction settles the batch without a savepoint. A
// subtransaction would create a multixact.
func TestRowLock_PlainTableCreatesNoMultixact(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*sqlq.Table){"deleted": nil, "kept": processed} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inForm(t, sqlq.RowLock{}, change, func(t *testing.T, db *DB, q *Queue) {
				sqltest.Publish(t, q, "a", "bad", "c")
				c, ds := threeLocked(t, q)
				before, err := db.Pool().BeginTx(t.Context(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead}) // its snapshot keeps the row visible
				require.NoError(t, err)
				defer func() { require.NoError(t, before.Rollback(t.Context())) }()
				var locked, settled string
				require.NoError(t, before.QueryRow(t.Context(), lockerOfA).Scan(&locked))
				for _, err := range sqltest.SettleAll(c, ack, ds...) {
					require.NoError(t, err)
				}
				require.NoError(t, before.QueryRow(t.Context(), lockerOfA).Scan(&settled))
				require.Equal(t, locked, settled)
			})
		})
	}
}
