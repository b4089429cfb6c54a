package inbox

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/migrate"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file describes, creates and validates the inbox table.

// The table's columns. The first two are its primary key.
const (
	consumerColumn = "consumer"
	idColumn       = "id"
	atColumn       = "handled_at"
)

// definition describes the inbox table with the column roles of a queue table.
func (b *Box[T]) definition() sqlq.Table {
	return sqlq.Table{
		Schema: b.o.Schema, Name: b.o.Table, NoPayload: true,
		Group: consumerColumn, GroupValue: b.o.Consumer, Key: idColumn, CreatedAt: atColumn,
	}
}

// layout holds the columns that the database reported and the statements built from them. A Box
// caches it until the table may have changed.
type layout struct {
	*schema.Layout
	insert string // inserts the mark of :consumer and :id, unless it exists
	find   string // selects that mark as it is stored
	// insertBare inserts the mark :number with the time of the mark :id. between selects the ids from :first to
	// :last, and their times. See row_mark.go.
	insertBare, between string

	weak   []error // warnings about weakened guarantees
	cuts   []schema.Cut
	probed bool // the table has passed [Box.probe]
}

// open returns the cached layout, or reads and probes the table. All marks go to the table found
// then, even if a handler later changes the search path of its connection.
func (b *Box[T]) open(ctx context.Context) (*layout, error) {
	if b.invalid != nil {
		return nil, b.invalid
	}
	if t := b.cached(); t != nil && t.probed && t.Serves(ctx, b.db.DB) {
		return t, nil
	}
	return b.readAndProbe(ctx)
}

// readAndProbe reads and probes the table, and caches its layout.
func (b *Box[T]) readAndProbe(ctx context.Context) (*layout, error) {
	t, err := b.read(ctx, b.db.DB)
	if err != nil {
		return nil, err
	}
	if err := b.probe(ctx, t); err != nil {
		return nil, err
	}
	t.probed = true
	b.cache(t)
	return t, nil
}

// openIn returns the layout for a caller's transaction. If none is cached, it reads the table in tx
// and skips the probe, because tx may block other writers.
func (b *Box[T]) openIn(ctx context.Context, tx driver.Execer) (*layout, error) {
	if b.invalid != nil {
		return nil, b.invalid
	}
	if t := b.cached(); t != nil && t.Serves(ctx, tx) {
		return t, nil
	}
	t, err := b.read(ctx, tx)
	if err == nil {
		b.cache(t)
	}
	return t, err
}

func (b *Box[T]) cached() *layout {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.table
}

// cache caches a layout. One that was not probed never replaces another.
func (b *Box[T]) cache(t *layout) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if t.probed || b.table == nil {
		b.table = t
	}
}

// invalidate makes the next call read the table again.
func (b *Box[T]) invalidate() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.table = nil
}

// read reads and validates the table, and builds its statements.
func (b *Box[T]) read(ctx context.Context, ex driver.Execer) (*layout, error) {
	d := b.db.Dialect
	l, err := b.db.Layout(ctx, ex, b.definition(), b.store.Source)
	if config, ok := errors.AsType[*settle.ConfigError](err); ok {
		config.Setting = "Table"
		schema.AdviseOwnMigrations(err)
	}
	if err != nil {
		return nil, err
	}
	if !l.Has(schema.RoleCreatedAt) {
		return nil, b.store.Reject("Table", fmt.Sprintf("the table has no column %q", atColumn), "create it with CreateTable or the SQL from Schema; "+schema.IfForeignFix)
	}
	if err := l.Misfit(schema.RoleGroup, b.o.Consumer); err != nil {
		return nil, b.store.Reject("Consumer", err.Error(), "use another name")
	}
	t := &layout{Layout: l}
	t.insert = d.InsertNew(fmt.Sprintf("INSERT INTO %s (%s, %s, %s) VALUES (%s, %s, %s)", l.Ref(), l.Q(schema.RoleGroup), l.Q(schema.RoleKey), l.Q(schema.RoleCreatedAt),
		l.In(schema.RoleGroup, ":consumer"), l.In(schema.RoleKey, ":id"), d.Now(l.Column(schema.RoleCreatedAt))), l.Q(schema.RoleGroup), l.Q(schema.RoleKey))
	consumer := l.Q(schema.RoleGroup)
	id := l.Q(schema.RoleKey)
	whereID := fmt.Sprintf("FROM %s AS t WHERE t.%s = %s AND t.%s", l.Ref(), consumer, l.In(schema.RoleGroup, ":consumer"), id)
	marked := whereID + " = " + l.In(schema.RoleKey, ":id")
	t.find = fmt.Sprintf("SELECT t.%s, t.%s %s", consumer, id, marked)
	t.insertBare = d.InsertNew(fmt.Sprintf("INSERT INTO %s (%s, %s, %s) SELECT t.%[2]s, %[5]s, t.%[4]s %[6]s",
		l.Ref(), consumer, id, l.Q(schema.RoleCreatedAt), l.In(schema.RoleKey, ":number"), marked), consumer, id)
	t.between = fmt.Sprintf("SELECT t.%s, %s %s BETWEEN %s AND %s", id, l.Out(schema.RoleCreatedAt, "t"), whereID, l.In(schema.RoleKey, ":first"), l.In(schema.RoleKey, ":last"))
	reason, fix, refused, err := d.Unsafe(ctx, ex, l.Place(), b.o.Table)
	switch {
	case err != nil:
		return nil, b.store.Explain("checking the table's durability", err)
	case refused:
		return nil, b.store.Reject("Table", reason, fix)
	case reason != "":
		t.weak = append(t.weak, fmt.Errorf("%s: %s; %s", b.store.Source, reason, fix))
	}
	t.cuts, err = d.Cuts(ctx, ex)
	return t, b.store.Explain("checking transaction timeouts", err)
}

// errProbeDone rolls back the transaction of a probe.
var errProbeDone = errors.New("tried")

// probe inserts test marks and rolls them back. It rejects a table that accepts a message twice, or
// that treats different messages as equal and would lose one.
func (b *Box[T]) probe(ctx context.Context, t *layout) error {
	id := "settle-" + schema.NewID()
	free := "settle-" + schema.NewID()
	other := "settle-trial"
	if b.o.Consumer == other {
		other += "-2"
	}
	var invalid error
	const fix = "recreate the table with CreateTable or the SQL from Schema"
	err := database.TransactLimited(ctx, b.db, b.db.DB, func(ex driver.Execer) error {
		for _, one := range []struct {
			consumer, id string
			touches      int64
			// reason is the error if another number of rows is inserted. If it is empty, the table
			// accepts only certain consumers and the probe ends.
			reason string
		}{
			{b.o.Consumer, id, 1, "a trigger, rule or policy discards inserts"},
			{b.o.Consumer, id, 0, fmt.Sprintf("it accepts the same message twice: there is no unique index on exactly %q and %q", consumerColumn, idColumn)},
			{b.o.Consumer, strings.ToUpper(id), 1, fmt.Sprintf("column %q is case-insensitive, so different messages would count as duplicates", idColumn)},
			{other, free, 1, ""},
			{other, id, 1, fmt.Sprintf("a unique index on %q alone makes other consumers skip a message that one has handled", idColumn)},
		} {
			n, err := b.store.Exec(ctx, ex, t.insert, schema.Args{"consumer": one.consumer, "id": one.id})
			switch {
			case one.reason == "" && (err == nil && n != one.touches || err != nil && b.db.Answered(err)):
				return errProbeDone
			case err != nil:
				return err
			case n != one.touches:
				invalid = b.store.Reject("Table", one.reason, fix)
				return errProbeDone
			}
		}
		return errProbeDone
	})
	switch {
	case errors.Is(err, errProbeDone):
		return invalid
	case b.db.Refuses(err):
		e := b.store.Reject("Table", "it rejects a test insert", fix)
		e.Err = err
		return e
	default:
		return b.store.Explain("testing the table", err)
	}
}

// Schema returns the SQL that creates the table and its index if they are missing. It does no I/O.
func (b *Box[T]) Schema() string {
	if b.invalid != nil {
		return ""
	}
	return sqlq.SQL(b.db.Dialect.Create(&schema.Table{Table: b.definition()}))
}

// Migrations returns the numbered schema migrations that create the table, for use with a migration
// tool.
func (b *Box[T]) Migrations() sqlq.Migrations {
	if b.invalid != nil {
		return database.NoMigrations(b.db, b.invalid)
	}
	t := schema.Table{Table: b.definition()}
	return sqlq.Migrations{migrate.First(&t, b.db.Dialect, 1)}
}

// CreateTable creates the table if it is missing. It never alters an existing table, and returns a
// [*settle.ConfigError] if that is unsuitable.
func (b *Box[T]) CreateTable(ctx context.Context) error {
	if b.invalid != nil {
		return b.invalid
	}
	err := b.store.Create(ctx, func(ex driver.Execer) ([]string, error) {
		return b.db.CreateStatements(ctx, ex, &schema.Table{Table: b.definition()})
	})
	if err != nil {
		return err
	}
	_, err = b.open(ctx)
	return b.store.Explain("creating the table", err)
}
