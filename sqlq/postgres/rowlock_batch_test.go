package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/services"
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// lockerOfA is the transaction that has locked or changed the row "a" last.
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

// endBesideBad settles a batch of three, of which the second is refused, and reports whether the others were locked all the time.
func endBesideBad(t *testing.T, db *DB, c settle.Consumer, v settle.Verdict, ds []*settle.Delivery) (kept bool) {
	t.Helper()
	claim := sqltest.One[string](t, &db.db, lockerOfA)
	errs := sqltest.SettleAll(c, v, ds...)
	require.NoError(t, errs[0])
	require.True(t, settle.IsRefused(errs[1]), "%v", errs[1])
	require.NoError(t, errs[2])
	return sqltest.One[string](t, &db.db, "SELECT pg_xact_status($1::text::xid8)", claim) == "committed"
}

// Whatever a table has that refuses the ack of one row, the others of its batch are nobody else's meanwhile.
func TestTheNeighboursOfARefusedAckStayLocked(t *testing.T) {
	t.Parallel()
	const (
		refuse = `CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			IF OLD.payload = 'bad' AND (TG_OP = 'DELETE' OR to_jsonb(NEW) ->> 'processed_at' IS NOT NULL) THEN RAISE EXCEPTION 'not this one'; END IF;
			RETURN COALESCE(NEW, OLD); END $$`
		below = "CREATE TRIGGER refuse BEFORE DELETE ON part FOR EACH ROW EXECUTE FUNCTION refuse()"
		own   = "DELETE FROM jobs WHERE id = :id AND 1 / (octet_length(payload) - 3) < 1"
	)
	for name, with := range map[string]struct {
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
			t.Parallel()
			inForm(t, sqlq.RowLock{}, with.change, func(t *testing.T, db *DB, q *Queue) {
				sqltest.Publish(t, q, "a", "bad", "c")
				for _, ddl := range with.ddl {
					sqltest.Exec(t, &db.db, ddl)
				}
				c, ds := threeLocked(t, q)
				verdict := ack
				if q.Table().Events != nil {
					verdict = settle.Verdict{Action: settle.ActionEvent, Event: &settle.NamedEvent{Name: "done"}}
				}
				require.True(t, endBesideBad(t, db, c, verdict, ds))
			})
		})
	}
}

// The same holds for a policy, which does not apply to the table's owner.
func TestTheNeighboursOfAnAckThatAPolicyRefusesStayLocked(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), sqlq.RowLock{}))
	sqltest.Publish(t, q, "a", "bad", "c")
	sqltest.Exec(t, &db.db, `ALTER TABLE jobs ENABLE ROW LEVEL SECURITY; CREATE POLICY every ON jobs USING (true);
		CREATE POLICY not_bad ON jobs AS RESTRICTIVE FOR DELETE USING (1 / (octet_length(payload) - 3) < 1)`)
	c, ds := threeLocked(t, openURL(t, h.role(t, db, ""), Options{}).Queue(q.Table()))
	require.True(t, endBesideBad(t, db, c, ack, ds))
}

// A table that begins to refuse acks while a session runs has the neighbours locked again once, and no more.
func TestATableThatBeginsToRefuseAcks(t *testing.T) {
	t.Parallel()
	db, q := rowLock(t, Options{})
	sqltest.Publish(t, q, "a", "bad", "c")
	c, ds := threeLocked(t, q)
	refuseBad(t, db)
	endBesideBad(t, db, c, ack, ds)

	sqltest.Exec(t, &db.db, "TRUNCATE jobs")
	sqltest.Publish(t, q, "a", "bad", "c")
	ds = sqltest.Receive(t, c, 3)
	require.Len(t, ds, 3)
	require.True(t, endBesideBad(t, db, c, ack, ds))
}

// If nothing in a table refuses an ack, a batch is settled by the transaction that locked it, and not by a part of it. The two would make a multixact.
func TestABatchOnAPlainTableMakesNoMultixact(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(*sqlq.Table){"deleted": nil, "kept": processed} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			inForm(t, sqlq.RowLock{}, change, func(t *testing.T, db *DB, q *Queue) {
				sqltest.Publish(t, q, "a", "bad", "c")
				c, ds := threeLocked(t, q)
				before, err := db.Pool().BeginTx(t.Context(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead}) // it goes on seeing the row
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
