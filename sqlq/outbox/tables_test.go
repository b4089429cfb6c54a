package outbox_test

import (
	"cmp"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/outbox"
)

// roundTrip records, sends, marks and purges two messages.
func roundTrip(t *testing.T, db *database, box *outbox.Box, log *events) {
	t.Helper()
	sent := settle.Message{ID: "own", To: "orders", Key: "k", Body: []byte("body"), Headers: settle.Headers{"a": "b"}, Priority: 3}
	db.record(t, box, sent, text("second"))
	p := &fakePublisher{}
	stop := start(t, &outbox.Relay{Box: box, Publisher: p})
	got := p.await(t, 2)
	stop()
	sent.Headers = settle.Headers{"a": "b", outbox.DefaultHeader: got[0].id}
	delete(got[0].Headers, "x-settle-outbox-digest") // of an integer id
	delete(got[0].Headers, "x-settle-outbox-sender")
	assert.Equal(t, sent, got[0].Message)
	awaitCounts(t, box, outbox.Counts{Waiting: 2})
	for _, c := range got {
		o := box.Middleware()(func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() })(
			context.Background(), &settle.Delivery{Headers: c.Headers})
		assert.Equal(t, settle.Ack(), o)
	}
	assert.Empty(t, log.log())
	assert.Len(t, log.of(outbox.EventMarked), 2)
	awaitCounts(t, box, outbox.Counts{})
	var purged int64
	require.Eventually(t, func() bool { // immediately, unless the column rounds the time up
		n, err := box.Purge(context.Background(), 0)
		purged += n
		return err == nil && purged == 2
	}, sqltest.Deadline, 10*time.Millisecond)
}

// The tables have various id types, with and without the optional columns.
func TestCustomTables_RoundTrip(t *testing.T) {
	t.Parallel()
	bare := outbox.Table{Name: "my events", ID: "nr", To: "topic", Payload: "data", Side: "my side"}
	full := bare
	full.Headers = "meta"
	full.Key = "customer"
	full.ProcessedAt = "done at"
	for name, c := range map[string]struct {
		kind, create string
		table        outbox.Table
	}{
		"sqlite, integers":   {inSQLite, `CREATE TABLE "my events" (nr INTEGER PRIMARY KEY, topic TEXT NOT NULL, data BLOB, created INTEGER DEFAULT 7)`, bare},
		"sqlite, text":       {inSQLite, `CREATE TABLE "my events" (nr TEXT PRIMARY KEY NOT NULL, topic TEXT, data TEXT, meta TEXT, customer TEXT, "done at" INTEGER)`, full},
		"sqlite, bytes":      {inSQLite, `CREATE TABLE "my events" (nr BLOB PRIMARY KEY NOT NULL, topic TEXT, data TEXT, customer TEXT)`, bare},
		"postgres, integers": {inPostgres, `CREATE TABLE "my events" (nr serial PRIMARY KEY, topic varchar(40) NOT NULL, data text NOT NULL, created timestamptz NOT NULL DEFAULT now())`, bare},
		"postgres, uuid":     {inPostgres, `CREATE TABLE "my events" (nr uuid PRIMARY KEY DEFAULT gen_random_uuid(), topic text, data bytea, meta json, customer text, "done at" timestamp(0))`, full},
		"postgres, bytes":    {inPostgres, `CREATE TABLE "my events" (nr bytea PRIMARY KEY, topic text, data text, meta jsonb, customer text, "done at" timestamptz)`, full},
		"postgres, text":     {inPostgres, `CREATE TABLE "my events" (nr text PRIMARY KEY, topic text, data text, meta jsonb, customer text, "done at" timestamptz)`, full},
		"mysql, integers":    {inMySQL, "CREATE TABLE `my events` (nr int unsigned AUTO_INCREMENT PRIMARY KEY, topic varchar(40) NOT NULL, data text NOT NULL, created datetime NOT NULL DEFAULT now())", bare},
		"mysql, bytes":       {inMySQL, "CREATE TABLE `my events` (nr binary(16) PRIMARY KEY, topic varchar(40), data blob, meta json, customer varchar(40), `done at` datetime)", full},
		"mysql, text":        {inMySQL, "CREATE TABLE `my events` (nr char(36) PRIMARY KEY, topic varchar(40), data text)", bare},
		"mariadb, integers":  {inMariaDB, "CREATE TABLE `my events` (nr bigint AUTO_INCREMENT PRIMARY KEY, topic varchar(40) NOT NULL, data text NOT NULL)", bare},
		"mariadb, uuid":      {inMariaDB, "CREATE TABLE `my events` (nr uuid PRIMARY KEY, topic varchar(40), data mediumblob, meta json, customer varchar(40), `done at` datetime(6))", full},
	} {
		t.Run(name, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, c.kind)
			db := newStore(t, c.kind).open(t)
			log := new(events)
			db.exec(t, c.create)
			box := newBox(t, db, c.table, log)
			roundTrip(t, db, box, log)
			require.NoError(t, box.CreateTable(context.Background()), "twice is harmless")
		})
	}
}

func TestTextIDs_KeepRecordingOrder(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db := s.open(t)
		log := new(events)
		db.exec(t, `CREATE TABLE events (id varchar(64) PRIMARY KEY NOT NULL, name text, payload text)`)
		box := newBox(t, db, outbox.Table{Name: "events", ID: "id", To: "name", Payload: "payload"}, log)
		msgs := texts(300, "m")
		for i := range msgs {
			msgs[i].Key = "one" // records without a key are sent concurrently
		}
		db.record(t, box, msgs...)
		p := &fakePublisher{}
		start(t, &outbox.Relay{Box: box, Publisher: p})
		var want []string
		for _, m := range msgs {
			want = append(want, string(m.Body))
		}
		assert.Equal(t, want, bodies(p.await(t, len(msgs))))
	})
}

// Whichever method is called first returns a ConfigError with a fix.
func TestTable_InvalidLayoutFailsValidation(t *testing.T) {
	t.Parallel()
	with := func(change func(*outbox.Table)) outbox.Table {
		table := outbox.Standard("outbox")
		change(&table)
		return table
	}
	const columns = "id varchar(64) PRIMARY KEY NOT NULL, name text, payload text, headers text, msg_key text"
	for name, c := range map[string]struct {
		create  string // empty: no table
		table   outbox.Table
		setting string
		reason  string
	}{
		"no name":          {"", with(func(t *outbox.Table) { t.Name = "" }), "Name", "empty"},
		"no id":            {"", with(func(t *outbox.Table) { t.ID = "" }), "ID", "empty"},
		"no destination":   {"", with(func(t *outbox.Table) { t.To = "" }), "To", "empty"},
		"no payload":       {"", with(func(t *outbox.Table) { t.Payload = "" }), "Payload", "empty"},
		"one column twice": {"", with(func(t *outbox.Table) { t.Key = "name" }), "Key", "already has the role To"},
		"a NUL byte":       {"", with(func(t *outbox.Table) { t.To = "a\x00" }), "To", "NUL"},
		"one table twice":  {"", with(func(t *outbox.Table) { t.Side = "OUTBOX" }), "Side", "same name as the records table"},
		"no table":         {"", outbox.Standard("outbox"), "Name", "no such table"},
		"no column":        {columns, outbox.Standard("outbox"), "ProcessedAt", `no column "processed_at"`},
		"not unique":       {"id text, name text, payload text", outbox.Table{Name: "outbox", ID: "id", To: "name", Payload: "payload"}, "ID", "not unique"},
		"no text":          {"id varchar(64) PRIMARY KEY NOT NULL, name integer, payload text", outbox.Table{Name: "outbox", ID: "id", To: "name", Payload: "payload"}, "To", "text"},
		"a mark always":    {columns + ", processed_at bigint NOT NULL DEFAULT 0", outbox.Standard("outbox"), "ProcessedAt", ""},
		"a column to fill": {columns + ", tenant text NOT NULL", outbox.Table{Name: "outbox", ID: "id", To: "name", Payload: "payload"}, "Name", `"tenant" is NOT NULL`},
		"a key always":     {"id varchar(64) PRIMARY KEY NOT NULL, name text, payload text, msg_key text NOT NULL", outbox.Table{Name: "outbox", ID: "id", To: "name", Payload: "payload", Key: "msg_key"}, "Key", "NOT NULL"},
		"ids by nobody":    {"id bigint PRIMARY KEY NOT NULL, name text, payload text", outbox.Table{Name: "outbox", ID: "id", To: "name", Payload: "payload"}, "ID", "without auto-increment"},
		"no side table":    {columns, outbox.Table{Name: "outbox", ID: "id", To: "name", Payload: "payload"}, "Side", `"outbox_relay": there is no such table`},
	} {
		t.Run(name, func(t *testing.T) {
			eachStore(t, func(t *testing.T, s store) {
				db := s.open(t)
				if c.create != "" {
					db.exec(t, "CREATE TABLE outbox ("+c.create+")")
				}
				box := outbox.New(db, c.table, new(events).options())
				err := (&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: &fakePublisher{}}).Run(context.Background())
				var config *settle.ConfigError
				require.ErrorAs(t, err, &config)
				assert.Equal(t, c.setting, config.Setting, err)
				assert.Contains(t, config.Reason, c.reason)
				assert.NotEmpty(t, config.Fix)
				assert.ErrorAs(t, box.Publisher().Publish(context.Background(), text("m")), &config)
				assert.ErrorAs(t, box.Record(context.Background(), db.Database().DB, text("m")), &config)
				_, err = box.Count(context.Background())
				assert.ErrorAs(t, err, &config)
			})
		})
	}
}

// The column is too short for record ids, or would convert them to numbers.
func TestCreateTable_RejectsUnsuitableIDColumn(t *testing.T) {
	t.Parallel()
	for kind, types := range map[string][]string{
		inPostgres: {"char(26)", "varchar(26)", "numeric(20)", "double precision"},
		inMySQL:    {"char(26)", "decimal(20)"},
		inSQLite:   {"NUMERIC"},
	} {
		for _, as := range types {
			t.Run(kind+", "+as, func(t *testing.T) {
				db := newStore(t, kind).open(t)
				log := new(events)
				db.exec(t, "CREATE TABLE events (id "+as+" PRIMARY KEY, topic varchar(40), data text)")
				var config *settle.ConfigError
				require.ErrorAs(t, outbox.New(db, outbox.Table{Name: "events", ID: "id", To: "topic", Payload: "data"}, log.options()).CreateTable(t.Context()), &config)
				assert.Equal(t, "ID", config.Setting, config)
			})
		}
	}
}

func TestCreateTable_RejectsMismatchedSideTable(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, _, log := standard(t, s)
		db.exec(t, `CREATE TABLE events (id varchar(64) PRIMARY KEY NOT NULL, name text, payload text)`)
		box := outbox.New(db, outbox.Table{Name: "events", ID: "id", To: "name", Payload: "payload", Headers: "", ProcessedAt: "", Side: "outbox_relay"}, log.options())
		var config *settle.ConfigError
		require.ErrorAs(t, box.CreateTable(context.Background()), &config)
		assert.Equal(t, "Side", config.Setting)
	})
}

func TestRelay_ValidatesSettings(t *testing.T) {
	t.Parallel()
	_, box, _ := standard(t, newStore(t, inSQLite))
	for setting, r := range map[string]*outbox.Relay{
		"Box":            {Publisher: &fakePublisher{}},
		"Publisher":      {Box: box},
		"Done":           {Box: box, Publisher: &fakePublisher{}, Done: 9},
		"Batch":          {Box: box, Publisher: &fakePublisher{}, Batch: 513},
		"Lease":          {Box: box, Publisher: &fakePublisher{}, Lease: time.Millisecond},
		"Pause":          {Box: box, Publisher: &fakePublisher{}, Pause: -1},
		"MaxPause":       {Box: box, Publisher: &fakePublisher{}, Pause: time.Hour, MaxPause: time.Minute},
		"MaxSends":       {Box: box, Publisher: &fakePublisher{}, MaxSends: -1},
		"Keep":           {Box: box, Publisher: &fakePublisher{}, Keep: -1},
		"PublishTimeout": {Box: box, Publisher: &fakePublisher{}, PublishTimeout: -1},
	} {
		r.Done = cmp.Or(r.Done, outbox.OnConfirm)
		var config *settle.ConfigError
		require.ErrorAs(t, r.Run(context.Background()), &config, setting)
		assert.Equal(t, setting, config.Setting)
	}
	var config *settle.ConfigError
	require.ErrorAs(t, (&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: box.Publisher()}).Run(context.Background()), &config, "a relay must not publish to its own outbox")
	require.ErrorAs(t, outbox.New(nil, outbox.Standard("outbox"), outbox.Options{}).CreateTable(context.Background()), &config)
}

func TestRelay_RequiresDone(t *testing.T) {
	t.Parallel()
	_, box, _ := standard(t, newStore(t, inSQLite))
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var config *settle.ConfigError
	require.ErrorAs(t, (&outbox.Relay{Box: box, Publisher: &fakePublisher{}}).Run(ctx), &config)
	assert.Equal(t, "Done", config.Setting)
	assert.Contains(t, config.Fix, "OnConfirm")
	assert.Contains(t, config.Fix, "OnMark")
}

// Nothing is written, and the caller's transaction stays usable.
func TestRecord_RejectsWholeCallWithInvalidMessage(t *testing.T) {
	t.Parallel()
	eachStore(t, func(t *testing.T, s store) {
		db, box, _ := standard(t, s)
		tx, err := db.begin(context.Background())
		require.NoError(t, err)
		for name, m := range map[string]settle.Message{
			"JSON":            {To: "orders", Headers: settle.Headers{"f": func() {}}},
			"not valid UTF-8": {To: "orders", Headers: settle.Headers{"b": []byte{0xff}}},
			"NUL byte":        {To: "or\x00ders"},
		} {
			err := box.Record(context.Background(), tx, text("good"), m)
			require.ErrorContains(t, err, "message 1", name)
			assert.ErrorContains(t, err, name)
			assert.True(t, settle.IsPermanent(err), name)
		}
		assert.ErrorContains(t, box.Record(context.Background(), nil, text("m")), "needs a transaction")
		require.NoError(t, box.Record(context.Background(), tx))
		require.NoError(t, box.Record(context.Background(), tx, text("good")))
		require.NoError(t, tx.commit())
		awaitCounts(t, box, outbox.Counts{Waiting: 1})
	})
}

// Running the SQL of Schema is equivalent to calling CreateTable.
func TestSchemaMakesTheTables(t *testing.T) {
	t.Parallel()
	everyStore(t, func(t *testing.T, s store) {
		db := s.open(t)
		log := new(events)
		box := outbox.New(db, outbox.Standard("outbox"), log.options())
		schema, err := box.Schema(context.Background())
		require.NoError(t, err)
		for _, statement := range strings.Split(schema, ";\n") {
			if strings.TrimSpace(statement) != "" {
				db.exec(t, statement)
			}
		}
		roundTrip(t, db, box, log)
	})
}
