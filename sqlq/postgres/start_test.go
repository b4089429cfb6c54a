package postgres

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// startCase is a set-up that Open accepts, warns about or rejects.
type startCase struct {
	name     string
	ddl      string // after ownDDL with its index
	change   func(*sqlq.Table)
	dead     string // the dead-letter destination, with MaxAttempts 3
	wantText string // part of the warning or error; empty if none is expected
	refused  string // the Setting of the ConfigError; empty for a warning
}

func grouped(t *sqlq.Table) {
	t.Group = "grp"
	t.GroupValue = "main"
	t.Cause = "key"
}

func kept(t *sqlq.Table) { t.ProcessedAt = "done" }

const (
	refusingTrigger = "CREATE FUNCTION stop() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN %s END $$; CREATE TRIGGER keeper BEFORE %s ON own FOR EACH ROW EXECUTE FUNCTION stop()"
	groupIndex      = "; CREATE INDEX ON own (grp, due, id)"
)

var startCases = []startCase{
	{"an enum without the dead group", "CREATE TYPE q AS ENUM ('main'); ALTER TABLE own ALTER grp TYPE q USING 'main'::q" + groupIndex, grouped, "main.dead", `of type q does not accept "main.dead"`, "DeadLetter"},
	{"an enum without the group", "CREATE TYPE q AS ENUM ('other'); ALTER TABLE own ALTER grp TYPE q USING 'other'::q" + groupIndex, grouped, "other", `does not accept "main"`, "GroupValue"},
	{"a table of groups without the dead group", "CREATE TABLE names (name text PRIMARY KEY); INSERT INTO names VALUES ('main'); ALTER TABLE own ADD FOREIGN KEY (grp) REFERENCES names" + groupIndex, grouped, "main.dead", `which does not contain "main.dead"`, "DeadLetter"},
	{"a table of groups with both", "CREATE TABLE names (name text PRIMARY KEY); INSERT INTO names VALUES ('main'), ('main.dead'); ALTER TABLE own ADD FOREIGN KEY (grp) REFERENCES names" + groupIndex, grouped, "main.dead", "", ""},
	{"an enum with both", "CREATE TYPE q AS ENUM ('main', 'main.dead'); ALTER TABLE own ALTER grp TYPE q USING 'main'::q" + groupIndex, grouped, "main.dead", "", ""},
	{"a group that is too short", "ALTER TABLE own ALTER grp TYPE varchar(6)" + groupIndex, grouped, "main.dead", `character varying(6) cannot store "main.dead"`, "DeadLetter"},
	{"a domain that refuses the dead group", "CREATE DOMAIN q AS text CHECK (VALUE IN ('main')); ALTER TABLE own ALTER grp TYPE q" + groupIndex, grouped, "main.dead", `does not accept "main.dead"`, "DeadLetter"},
	{"a collation that takes the dead group for the queue's", "CREATE COLLATION folds (provider = icu, locale = 'und-u-ks-level2', deterministic = false); ALTER TABLE own ALTER grp TYPE text COLLATE folds" + groupIndex, grouped, "MAIN", "as equal to", "DeadLetter"},
	{"a constraint that refuses the dead group", "ALTER TABLE own ADD CONSTRAINT known CHECK (grp IN ('main', 'side'))" + groupIndex, grouped, "main.dead", `constraint "known"`, "DeadLetter"},
	{"a constraint on attempts below the cap", "ALTER TABLE own ADD CONSTRAINT few CHECK (try < 4)", nil, "table:dead", `with attempt 4`, "Name"},
	{"a constraint on attempts above the cap", "ALTER TABLE own ADD CHECK (try < 5)", nil, "table:dead", "", ""},
	{"a domain of attempts below the cap", "CREATE DOMAIN few AS int CHECK (VALUE < 3); ALTER TABLE own ALTER try TYPE few", nil, "table:dead", `the type "few"`, "Name"},
	{"a constraint of the dead table", "ALTER TABLE dead ADD CONSTRAINT few CHECK (try < 3)", nil, "table:dead", `constraint "few" of table "dead"`, "DeadLetter"},
	{"a constraint of the dead table on a column of the user's", "ALTER TABLE dead ADD CONSTRAINT short CHECK (length(body) < 2); INSERT INTO own (body) VALUES ('a'), ('bc')", nil, "table:dead", `would reject 1 waiting rows when written by a dead letter`, ""},
	{"a unique index that dead letters share", "CREATE UNIQUE INDEX once ON own (grp, key)" + groupIndex, grouped, "main.dead", `unique index "once" (grp, key)`, ""},
	{"a unique index of the dead table", "CREATE UNIQUE INDEX once ON dead (key)", nil, "table:dead", `unique index "once" of table "dead"`, ""},
	{"a unique index of rows that wait", "CREATE UNIQUE INDEX once ON own (grp, key) WHERE grp = 'main'" + groupIndex, grouped, "main.dead", "", ""},
	{"a constraint that one row that waits cannot meet", "ALTER TABLE own ADD CONSTRAINT spent CHECK (try <= prio); INSERT INTO own (body, try, prio) VALUES ('a', 1, 5), ('b', 3, 3)", nil, "", `constraint "spent", CHECK (try <= prio), would reject 1 waiting rows`, ""},
	{"a constraint that rows meet", "ALTER TABLE own ADD CHECK (try <= prio); INSERT INTO own (body, try, prio) VALUES ('a', 1, 5)", nil, "", "", ""},

	{"a trigger that keeps rows", fmt.Sprintf(refusingTrigger, "RETURN NULL;", "DELETE"), nil, "", `trigger "keeper" of table own (function stop) may reject, skip or undo a change`, ""},
	{"a trigger that returns NEW of a deleted row", fmt.Sprintf(refusingTrigger, "RETURN NEW;", "DELETE"), nil, "", "may reject, skip or undo a change", ""},
	{"a trigger that keeps rows which stay anyway", "CREATE INDEX ON own (due, id) WHERE done IS NULL;" + fmt.Sprintf(refusingTrigger, "RETURN NULL;", "DELETE"), kept, "", "", ""},
	{"a trigger that undoes changes", fmt.Sprintf(refusingTrigger, "RETURN OLD;", "UPDATE"), nil, "", "may reject, skip or undo a change", ""},
	{"a trigger that raises", fmt.Sprintf(refusingTrigger, "IF NEW.prio > 3 THEN RAISE EXCEPTION 'no'; END IF; RETURN NEW;", "UPDATE"), nil, "", "may reject, skip or undo a change", ""},
	{"a trigger that undoes changes, and deletions as well", fmt.Sprintf(refusingTrigger, "RETURN OLD;", "UPDATE OR DELETE"), nil, "", "may reject, skip or undo a change", ""},
	{"a trigger that knows what it returns", fmt.Sprintf(refusingTrigger, "IF TG_OP = 'DELETE' THEN RETURN OLD; END IF; RETURN NEW;", "UPDATE OR DELETE"), nil, "", "may reject, skip or undo a change", ""},
	{"a trigger that keeps messages out", fmt.Sprintf(refusingTrigger, "IF NEW.prio > 3 THEN RETURN NULL; END IF; RETURN NEW;", "INSERT"), nil, "", "may discard new rows: publishing an affected message fails", ""},
	{"a trigger that puts messages elsewhere", "CREATE TABLE other (body text);" + fmt.Sprintf(refusingTrigger, "INSERT INTO other VALUES (NEW.body); RETURN NULL;", "INSERT"), nil, "", "set Table.Reroutes", ""},
	{"a trigger that is declared to reroute", fmt.Sprintf(refusingTrigger, "RETURN NULL;", "INSERT"), func(t *sqlq.Table) { t.Reroutes = true }, "", "", ""},
	{"a trigger that refuses messages, which their publishers see", fmt.Sprintf(refusingTrigger, "IF NEW.prio > 3 THEN RAISE EXCEPTION 'no'; END IF; RETURN NEW;", "INSERT"), nil, "", "may discard new rows", ""},
	{"a trigger that puts messages into a table that inherits", "CREATE TABLE own_1 () INHERITS (own);" + fmt.Sprintf(refusingTrigger, "INSERT INTO own_1 SELECT NEW.*; RETURN NULL;", "INSERT"), nil, "", "", ""},
	{"a rule that keeps messages out", "CREATE RULE out AS ON INSERT TO own WHERE NEW.prio > 3 DO INSTEAD NOTHING", nil, "", `rule "out" ON INSERT of table own is a DO INSTEAD rule`, ""},
	{"a trigger that writes a column of the queue's", fmt.Sprintf(refusingTrigger, "NEW.try := 1; RETURN NEW;", "UPDATE"), nil, "", "may reject, skip or undo a change", ""},
	{"a trigger whose text hides its effect", fmt.Sprintf(refusingTrigger, "NEW := NULL; RETURN NEW;", "UPDATE"), nil, "", "may reject, skip or undo a change", ""},
	{"a rule that deletes nothing", "CREATE RULE keep AS ON DELETE TO own DO INSTEAD NOTHING", nil, "", `rule "keep" ON DELETE`, "Name"},
	{"a rule that deletes nothing of what stays anyway", "CREATE INDEX ON own (due, id) WHERE done IS NULL; CREATE RULE keep AS ON DELETE TO own DO INSTEAD NOTHING", kept, "", "", ""},
	{"a rule that changes nothing", "CREATE RULE keep AS ON UPDATE TO own DO INSTEAD NOTHING", kept, "", `rule "keep" ON UPDATE`, "Name"},
	{"a rule that takes no dead letters", "CREATE RULE keep AS ON INSERT TO dead DO INSTEAD NOTHING", nil, "table:dead", `rule "keep" ON INSERT of table dead`, "Name"},

	{"a foreign key to the table", "CREATE TABLE refers (job bigint REFERENCES own)", nil, "", "foreign key refers_job_fkey of table refers", ""},
	{"a foreign key that follows", "CREATE TABLE refers (job bigint REFERENCES own ON DELETE CASCADE, other bigint REFERENCES own ON DELETE SET NULL)", nil, "", "", ""},
	{"a foreign key that cannot follow", "CREATE TABLE refers (job bigint NOT NULL REFERENCES own ON DELETE SET NULL)", nil, "", "foreign key refers_job_fkey of table refers", ""},
	{"a foreign key behind one that follows", "CREATE TABLE runs (id bigint PRIMARY KEY, job bigint REFERENCES own ON DELETE CASCADE); CREATE TABLE logs (run bigint REFERENCES runs)", nil, "", "foreign key logs_run_fkey of table logs", ""},
	{"a foreign key to rows that stay", "CREATE INDEX ON own (due, id) WHERE done IS NULL; CREATE TABLE refers (job bigint REFERENCES own)", kept, "", "", ""},

	{"an unlogged table", "ALTER TABLE own SET UNLOGGED", nil, "", `run: ALTER TABLE "own" SET LOGGED`, ""},
	{"an unlogged partition", `DROP TABLE own CASCADE; CREATE TABLE own (id bigserial PRIMARY KEY, body text, try int, due timestamptz, lock timestamptz, prio int, done timestamptz) PARTITION BY HASH (id);
		CREATE UNLOGGED TABLE own_0 PARTITION OF own FOR VALUES WITH (MODULUS 1, REMAINDER 0); CREATE INDEX ON own (due, id)`, nil, "", "is UNLOGGED", ""},
	{"an unlogged dead table", "ALTER TABLE dead SET UNLOGGED", nil, "table:dead", `"dead" is UNLOGGED`, ""},
	{"a published table without an identity", "ALTER TABLE own DROP CONSTRAINT own_pkey; ALTER TABLE own ADD UNIQUE (id); CREATE PUBLICATION %[1]s FOR TABLE own", nil, "", "does not have a replica identity", "Name"},
	{"a publication of some rows", "CREATE PUBLICATION %[1]s FOR TABLE own WHERE (prio > 3)", nil, "", "is in a publication", "Name"},
	{"a published table with an identity", "CREATE PUBLICATION %[1]s FOR TABLE own", nil, "", "", ""},

	{"a dead table with a shorter column", "ALTER TABLE dead ALTER body TYPE varchar(10)", nil, "table:dead", `column "body" of table "dead" holds 10 characters`, "DeadLetter"},
	{"a dead table with a smaller number", "ALTER TABLE dead ALTER prio TYPE smallint", nil, "table:dead", `column "prio" of table "dead" has the type smallint`, "DeadLetter"},
	{"a dead table with another type", "ALTER TABLE dead ALTER stamp TYPE timestamptz", nil, "table:dead", `column "stamp" of table "dead" has the type timestamp with time zone`, "DeadLetter"},
	{"a dead table with wider columns", "ALTER TABLE dead ALTER prio TYPE bigint; ALTER TABLE own ALTER key TYPE varchar(5); ALTER TABLE own ALTER grp TYPE varchar(5); ALTER TABLE dead ALTER grp TYPE varchar(9)", nil, "table:dead", "", ""},
	{"a dead table whose cause is shorter", "ALTER TABLE dead ALTER key TYPE varchar(10)", func(t *sqlq.Table) { t.Cause = "key" }, "table:dead", "", ""},
}

// Constraints, triggers and rules that would reject or discard writes cause a warning or an error
// that names the object and the fix.
func TestOpen_DetectsObstaclesInSchema(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, service := range []services.Service{services.Postgres, services.Postgres15} {
		t.Run(string(service), func(t *testing.T) {
			for _, c := range startCases {
				t.Run(c.name, func(t *testing.T) {
					t.Parallel()
					h := newHome(t, service)
					if strings.Contains(c.ddl, "%[1]s") {
						c.ddl = fmt.Sprintf(c.ddl, h.schema)
						c.wantText = strings.ReplaceAll(c.wantText, "%[1]s", h.schema)
					}
					db := h.open(t, Options{})
					sqltest.Exec(t, &db.db, ownDDL+"; CREATE INDEX ON own (due, id); CREATE TABLE dead (LIKE own INCLUDING ALL)")
					sqltest.Exec(t, &db.db, c.ddl)
					table := ownTable()
					if c.change != nil {
						c.change(&table)
					}
					sqltest.CheckOpen(t, db.Queue(table), c.dead, c.wantText, c.refused)
				})
			}
		})
	}
}

func TestOpen_IgnoresNotEnforcedConstraints(t *testing.T) {
	t.Parallel()
	db := fresh(t, Options{})
	sqltest.Exec(t, &db.db, ownDDL+groupIndex+`; CREATE TABLE names (name text PRIMARY KEY); CREATE TABLE refers (job bigint REFERENCES own NOT ENFORCED);
		ALTER TABLE own ADD CHECK (grp = 'main') NOT ENFORCED, ADD FOREIGN KEY (grp) REFERENCES names NOT ENFORCED`)
	table := ownTable()
	grouped(&table)
	sqltest.CheckOpen(t, db.Queue(table), "main.dead", "", "")
}

// Open warns a role that policies apply to, and fails if no policy allows a required operation.
func TestOpen_ChecksRowLevelSecurity(t *testing.T) {
	t.Parallel()
	const see = "CREATE POLICY see ON jobs FOR SELECT USING (true); CREATE POLICY change ON jobs FOR UPDATE USING (true);"
	const every = "CREATE POLICY every ON jobs USING (true);"
	for _, c := range []struct{ name, policies, wantText, refused string }{
		{"no policy at all", "", "no policy allows SELECT", "database"},
		{"none for a change", "CREATE POLICY see ON jobs FOR SELECT USING (true)", "no policy allows UPDATE", "database"},
		{"none for a deletion", see, "no policy allows DELETE", "database"},
		{"one for somebody else", "CREATE POLICY other ON jobs TO settle USING (true)", "no policy allows SELECT", "database"},
		{"one that needs a setting that must be there", "CREATE POLICY tenant ON jobs USING (queue = current_setting('app.queue'))", "app.queue", "database"},
		{"one whose function needs a setting", `CREATE FUNCTION tenant() RETURNS text LANGUAGE plpgsql AS $$ BEGIN RETURN current_setting('app.tenant'); END $$;
			INSERT INTO jobs (queue, payload) VALUES ('main', 'x'); CREATE POLICY tenant ON jobs USING (queue = tenant())`, "app.tenant", "database"},
		{"one that refuses dead letters", "CREATE POLICY mine ON jobs USING (queue = 'main')", "row level security", "DeadLetter"},
		{"one whose check refuses dead letters", every + "CREATE POLICY mine ON jobs AS RESTRICTIVE FOR UPDATE USING (true) WITH CHECK (queue <> 'main.dead')", "row level security", "DeadLetter"},
		{"one that refuses dead letters to be seen", "CREATE POLICY see ON jobs FOR SELECT USING (queue = 'main'); CREATE POLICY change ON jobs FOR UPDATE USING (true); CREATE POLICY gone ON jobs FOR DELETE USING (true)", "row level security", "DeadLetter"},
		{"one that lets all pass", every, `a policy ("every") hides`, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			h := newHome(t, services.Postgres)
			db := h.open(t, Options{})
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			address := h.role(t, db, "")
			sqltest.Exec(t, &db.db, "ALTER TABLE jobs ENABLE ROW LEVEL SECURITY; "+c.policies)
			assert.Empty(t, sqltest.OpenWarnings(t, q, settle.Options{MaxAttempts: 3, DeadLetter: "main.dead"}), "it does not apply to the owner")
			sqltest.CheckOpen(t, openURL(t, address, Options{}).Queue(q.Table()), "main.dead", c.wantText, c.refused)
		})
	}
}

func TestOpen_ChecksPoliciesOfDeadTable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	address := h.role(t, db, "")
	sqltest.Exec(t, &db.db, fmt.Sprintf(`CREATE TABLE dead (LIKE jobs INCLUDING ALL); GRANT ALL ON dead TO %s;
		ALTER TABLE dead ENABLE ROW LEVEL SECURITY; CREATE POLICY theirs ON dead FOR INSERT WITH CHECK (queue <> 'main')`, h.schema))
	theirs := openURL(t, address, Options{}).Queue(q.Table())
	sqltest.CheckOpen(t, theirs, "table:dead", "row level security of table", "DeadLetter")
	sqltest.Exec(t, &db.db, "CREATE POLICY ours ON dead FOR INSERT WITH CHECK (queue = 'main')")
	sqltest.CheckOpen(t, theirs, "table:dead", `a policy ("ours", "theirs") hides`, "")
}

// The warning names the setting and its value in this session.
func TestOpen_WarnsOfPolicyThatReadsSetting(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	address := h.role(t, db, "")
	sqltest.Exec(t, &db.db, "ALTER TABLE jobs ENABLE ROW LEVEL SECURITY, ADD tenant text; CREATE POLICY tenant ON jobs USING (tenant = current_setting('app.tenant', true))")
	warned := sqltest.OpenWarnings(t, openURL(t, address, Options{}).Queue(q.Table()), settle.Options{})
	require.Len(t, warned, 2, "an index is not missing")
	assert.Contains(t, warned[1], "app.tenant, which is not set")
	warned = sqltest.OpenWarnings(t, openURL(t, withParam(address, "app.tenant", "seven"), Options{}).Queue(q.Table()), settle.Options{})
	require.Len(t, warned, 2)
	assert.Contains(t, warned[1], `which is "seven" in this session`)
}

// A timeout is reported only for the claim forms that it can break, and only if the handler's
// timeout is not shorter.
func TestOpen_WarnsOfServerTimeouts(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	lease := forms()[0]
	row := forms()[1]
	advisory := forms()[2]
	for _, c := range []struct {
		name, value   string
		form          sqlq.Form
		transactional bool
		handler       time.Duration
		warned        bool
	}{
		{"idle_in_transaction_session_timeout", "5s", lease, true, 0, true},
		{"idle_in_transaction_session_timeout", "5s", advisory, true, time.Minute, true},
		{"idle_in_transaction_session_timeout", "5s", lease, true, time.Second, false},
		{"idle_in_transaction_session_timeout", "5s", lease, false, 0, false},
		{"idle_in_transaction_session_timeout", "5s", row, false, 0, true},
		{"transaction_timeout", "5s", row, false, 0, true},
		{"transaction_timeout", "5s", lease, true, 0, true},
		{"transaction_timeout", "5s", lease, false, 0, false},
		{"transaction_timeout", "5s", row, false, time.Second, false},
		{"idle_session_timeout", "1s", advisory, false, 0, true},
		{"idle_session_timeout", "1min", advisory, false, 0, false},
		{"statement_timeout", "100ms", lease, false, 0, true},
		{"statement_timeout", "1min", lease, false, 0, false},
	} {
		t.Run(fmt.Sprintf("%s=%s %T %v %v", c.name, c.value, c.form, c.transactional, c.handler), func(t *testing.T) {
			h := newHome(t, services.Postgres)
			db := openURL(t, withParam(h.url, c.name, c.value), Options{})
			q := newQueue(t, db, sqltest.In(sqlq.Standard("jobs", "main"), c.form))
			var warned []string
			r := settle.Registration{Timeout: c.handler, Notify: func(n settle.Notice) { warned = append(warned, n.Err.Error()) }}
			if c.transactional {
				source, _ := engine.Transactional(q.Queue, engine.TxRules{}, nil, func(_ context.Context, _ pgx.Tx, _ *settle.Delivery) settle.Outcome { return settle.Ack() })
				sqltest.Open(t, source, r)
			} else {
				sqltest.Open(t, q, r)
			}
			if !c.warned {
				assert.Empty(t, warned)
				return
			}
			require.Len(t, warned, 1)
			assert.Contains(t, warned[0], c.name)
		})
	}
}

func TestOpen_WarnsOfDaylightSavingZoneAllYear(t *testing.T) {
	t.Parallel()
	for zone, warned := range map[string]int{"Europe/London": 1, "Africa/Abidjan": 0, "Antarctica/Troll": 1, "UTC": 0} {
		h := newHome(t, services.Postgres)
		db := openURL(t, withParam(h.url, "timezone", zone), Options{})
		sqltest.Exec(t, &db.db, ownDDL+"; ALTER TABLE own ALTER stamp TYPE timestamp; CREATE INDEX ON own (stamp, id)")
		table := ownTable()
		table.RetryAfter = "stamp"
		all := sqltest.OpenWarnings(t, db.Queue(table), settle.Options{})
		require.Len(t, all, warned, "%s: %v", zone, all)
		if warned > 0 {
			assert.Contains(t, all[0], "use timestamptz")
		}
	}
}

// encoded creates and opens a database with the given encoding.
func encoded(t *testing.T, encoding string) *DB {
	t.Helper()
	h := newHome(t, services.Postgres)
	admin := h.open(t, Options{})
	name := strings.ToLower(h.schema + "_" + encoding)
	sqltest.Exec(t, &admin.db, fmt.Sprintf("CREATE DATABASE %s ENCODING '%s' LOCALE 'C' TEMPLATE template0", name, encoding))
	t.Cleanup(func() { sqltest.Exec(t, &admin.db, "DROP DATABASE "+name+" WITH (FORCE)") })
	u, err := url.Parse(services.URL(t, services.Postgres))
	require.NoError(t, err)
	u.Path = name
	return openURL(t, u.String(), Options{})
}

func TestPublishTx_UnencodableMessageKeepsTransactionUsable(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for encoding, m := range map[string]settle.Message{
		"LATIN1": {Headers: settle.Headers{"name": "Łódź"}},
		"EUC_JP": {Key: "😀"},
	} {
		t.Run(encoding, func(t *testing.T) {
			db := encoded(t, encoding)
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			tx, err := db.Pool().Begin(t.Context())
			require.NoError(t, err)
			require.True(t, settle.IsPermanent(q.In(tx).Publish(t.Context(), m)))
			require.NoError(t, q.In(tx).Publish(t.Context(), settle.Message{Body: []byte("b")}))
			require.NoError(t, tx.Commit(t.Context()))
			assert.Equal(t, 1, sqltest.One[int](t, &db.db, "SELECT count(*) FROM jobs"))
		})
	}
}

func TestEncoding_NonUTF8DatabaseWorks(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, encoding := range []string{"LATIN1", "SQL_ASCII", "WIN1252"} {
		t.Run(encoding, func(t *testing.T) {
			db := encoded(t, encoding)
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte("a"), Key: "Müller"}))
			c := sqltest.Open(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: "tot"})
			d := sqltest.Receive(t, c, 1)[0]
			assert.Equal(t, "Müller", d.Key)
			require.NoError(t, sqltest.Settle(c, d, ack))
			if encoding == "SQL_ASCII" { // accepts any bytes
				return
			}
			e := sqltest.OpenError(t, q, settle.Registration{MaxAttempts: 3, DeadLetter: "мертвый"})
			assert.Equal(t, "DeadLetter", e.Setting)
		})
	}
}

// A wrapped pool without client_encoding would corrupt text in LATIN1. SQL_ASCII stores the bytes
// unchanged, so it is accepted.
func TestWrap_RejectsClientEncodingThatCorruptsText(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for encoding, damages := range map[string]bool{"LATIN1": true, "SQL_ASCII": false} {
		t.Run(encoding, func(t *testing.T) {
			db := encoded(t, encoding)
			q := newQueue(t, db, sqlq.Standard("jobs", "main"))
			pool, err := pgxpool.New(t.Context(), db.Pool().Config().ConnString())
			require.NoError(t, err)
			defer pool.Close()
			theirs, err := Wrap(pool, Options{})
			require.NoError(t, err)
			err = theirs.Queue(q.Table()).Publish(t.Context(), settle.Message{Body: []byte("a"), Key: "Müller"})
			if !damages {
				require.NoError(t, err)
				assert.Equal(t, "Müller", sqltest.Receive(t, sqltest.Open(t, q, settle.Registration{}), 1)[0].Key)
				return
			}
			var config *settle.ConfigError
			require.ErrorAs(t, err, &config)
			assert.Equal(t, "client_encoding", config.Setting)
		})
	}
}

// The check must find the index even if the planner would not use it.
func TestOpen_FindsClaimIndexWithoutStatistics(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		change func(*sqlq.Table)
	}{
		{"plain", func(*sqlq.Table) {}},
		{"lines", func(t *sqlq.Table) { t.FIFO = true }},
		{"runs", func(t *sqlq.Table) {
			t.FIFO = true
			t.Runs = true
		}},
		{"priorities and processed rows", func(t *sqlq.Table) {
			t.Priority = "priority"
			t.ProcessedAt = "processed_at"
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			db := fresh(t, Options{})
			table := sqlq.Standard("jobs", "main")
			c.change(&table)
			q := newQueue(t, db, table)
			sqltest.Exec(t, &db.db, "ALTER TABLE jobs SET (autovacuum_enabled = off); INSERT INTO jobs (queue, msg_key, payload) SELECT 'main', i::text, '' FROM generate_series(1, 100) AS i")
			sqltest.CheckClaimIndexWarning(t, q.Queue)
		})
	}
}

// A connection limit sets Transient, and NOLOGIN does not.
func TestOpen_ConnectionLimitIsTransient(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	role := h.schema
	sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE ROLE %[1]s LOGIN PASSWORD 'settle' CONNECTION LIMIT 0", role))
	t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP OWNED BY "+role+"; DROP ROLE "+role) })
	theirs := openURL(t, strings.Replace(h.url, "://settle:settle@", "://"+role+":settle@", 1), Options{})
	e := sqltest.OpenError(t, theirs.Queue(q.Table()), settle.Registration{})
	assert.True(t, e.Transient)
	assert.ErrorContains(t, e, "CONNECTION LIMIT")
	sqltest.Exec(t, &db.db, "ALTER ROLE "+role+" NOLOGIN CONNECTION LIMIT 5")
	e = sqltest.OpenError(t, theirs.Queue(q.Table()), settle.Registration{})
	assert.False(t, e.Transient)
}

// Column privileges are enough if they cover all required columns. The error names the missing
// ones.
func TestPrivilegesOnColumns(t *testing.T) {
	t.Parallel()
	h := newHome(t, services.Postgres)
	db := h.open(t, Options{})
	q := newQueue(t, db, sqlq.Standard("jobs", "main"))
	role := h.schema
	sqltest.Exec(t, &db.db, fmt.Sprintf("CREATE ROLE %[1]s LOGIN PASSWORD 'settle'; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT SELECT, DELETE ON jobs TO %[1]s; GRANT UPDATE (attempt, cause) ON jobs TO %[1]s", role))
	t.Cleanup(func() { sqltest.Exec(t, &db.db, "DROP OWNED BY "+role+"; DROP ROLE "+role) })
	theirs := openURL(t, strings.Replace(h.url, "://settle:settle@", "://"+role+":settle@", 1), Options{}).Queue(q.Table())
	e := sqltest.OpenError(t, theirs, settle.Registration{})
	assert.ErrorContains(t, e, "the user lacks UPDATE (retry_after, locked_until) on")
	sqltest.Exec(t, &db.db, "GRANT UPDATE (retry_after, locked_until) ON jobs TO "+role)
	assert.Empty(t, sqltest.OpenWarnings(t, theirs, settle.Options{}))
	sqltest.Publish(t, q, "a")
	c := sqltest.Open(t, theirs, settle.Registration{})
	require.NoError(t, sqltest.Settle(c, sqltest.Receive(t, c, 1)[0], ack))
}
