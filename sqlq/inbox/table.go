package inbox

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file is what an inbox knows of its table: what it looks like, how it is made, and whether one that is there can serve.

// The table's columns. The first two are its primary key.
const (
	consumerColumn = "consumer"
	idColumn       = "id"
	atColumn       = "handled_at"
)

// form is the table by the roles that the engine knows.
func (b *Box[T]) form() sqlq.Table {
	return sqlq.Table{
		Schema: b.o.Schema, Name: b.o.Table, NoPayload: true,
		Group: consumerColumn, GroupValue: b.o.Consumer, Key: idColumn, CreatedAt: atColumn,
	}
}

// layout is the table as it was found, and the statements that follow from that.
type layout struct {
	*schema.Layout
	insert string  // the mark of :id for :consumer; it touches no row if there is one
	find   string  // that mark, as the table has it
	weak   []error // what is merely weaker than it should be
	cuts   []schema.Cut
	tried  bool // see [Box.try]
}

// open returns the table, read and tried the first time. All marks go to the one that is found then, also after a handler that has set another search
// path, which its connection keeps.
func (b *Box[T]) open(ctx context.Context) (*layout, error) {
	if b.invalid != nil {
		return nil, b.invalid
	}
	if t := b.known(); t != nil && t.tried && t.Serves(ctx, b.db.DB) {
		return t, nil
	}
	return b.readAndTry(ctx)
}

// readAndTry reads and tries the table, and remembers it.
func (b *Box[T]) readAndTry(ctx context.Context) (*layout, error) {
	t, err := b.read(ctx, b.db.DB)
	if err != nil {
		return nil, err
	}
	if err := b.try(ctx, t); err != nil {
		return nil, err
	}
	t.tried = true
	b.keep(t)
	return t, nil
}

// find returns the table for a transaction of the caller's. If nobody has opened it, it is read there, as the transaction may keep others from writing.
func (b *Box[T]) find(ctx context.Context, tx driver.Execer) (*layout, error) {
	if b.invalid != nil {
		return nil, b.invalid
	}
	if t := b.known(); t != nil && t.Serves(ctx, tx) {
		return t, nil
	}
	t, err := b.read(ctx, tx)
	if err == nil {
		b.keep(t)
	}
	return t, err
}

func (b *Box[T]) known() *layout {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.table
}

// keep remembers a table, unless it is one that was not tried and there is one that was.
func (b *Box[T]) keep(t *layout) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if t.tried || b.table == nil {
		b.table = t
	}
}

// forget has the next call read the table again.
func (b *Box[T]) forget() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.table = nil
}

// read reads and checks the table.
func (b *Box[T]) read(ctx context.Context, ex driver.Execer) (*layout, error) {
	d := b.db.Dialect
	l, err := b.db.Layout(ctx, ex, b.form(), b.store.Source)
	var config *settle.ConfigError
	if errors.As(err, &config) {
		config.Setting = "Table"
	}
	if err != nil {
		return nil, err
	}
	if !l.Has(schema.RoleCreatedAt) {
		return nil, b.store.Reject("Table", fmt.Sprintf("the table has no column %q", atColumn), "create it with CreateTable or the SQL from Schema")
	}
	if err := l.Misfit(schema.RoleGroup, b.o.Consumer); err != nil {
		return nil, b.store.Reject("Consumer", err.Error(), "use another name")
	}
	t := &layout{Layout: l}
	t.insert = d.InsertNew(fmt.Sprintf("INSERT INTO %s (%s, %s, %s) VALUES (%s, %s, %s)", l.Ref(), l.Q(schema.RoleGroup), l.Q(schema.RoleKey), l.Q(schema.RoleCreatedAt),
		l.In(schema.RoleGroup, ":consumer"), l.In(schema.RoleKey, ":id"), d.Now(l.Column(schema.RoleCreatedAt))), l.Q(schema.RoleGroup), l.Q(schema.RoleKey))
	t.find = fmt.Sprintf("SELECT t.%s, t.%s FROM %s AS t WHERE t.%s = %s AND t.%s = %s", l.Q(schema.RoleGroup), l.Q(schema.RoleKey), l.Ref(),
		l.Q(schema.RoleGroup), l.In(schema.RoleGroup, ":consumer"), l.Q(schema.RoleKey), l.In(schema.RoleKey, ":id"))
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

// errTried ends the transaction of a trial.
var errTried = errors.New("tried")

// try writes marks of no message, and takes them back. It refuses a table that takes one message for another, which would
// lose one of them, or that takes the same one twice.
func (b *Box[T]) try(ctx context.Context, t *layout) error {
	id, free, other := "settle-"+schema.NewID(), "settle-"+schema.NewID(), "settle-trial"
	if b.o.Consumer == other {
		other += "-2"
	}
	var wrong error
	const fix = "recreate the table with CreateTable or the SQL from Schema"
	err := b.db.Transact(ctx, b.db.DB, func(ex driver.Execer) error {
		for _, one := range []struct {
			consumer, id string
			touches      int64
			reason       string // if it touches another number of rows; empty: then the table is for certain consumers, and there is no more to try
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
				return errTried
			case err != nil:
				return err
			case n != one.touches:
				wrong = b.store.Reject("Table", one.reason, fix)
				return errTried
			}
		}
		return errTried
	})
	switch {
	case errors.Is(err, errTried):
		return wrong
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
	return sqlq.SQL(b.db.Dialect.Create(&schema.Table{Table: b.form()}))
}

// Migrations returns the numbered schema migrations that create the table, for use with a migration
// tool.
func (b *Box[T]) Migrations() sqlq.Migrations {
	if b.invalid != nil {
		return nil
	}
	t := schema.Table{Table: b.form()}
	return sqlq.Migrations{t.First(b.db.Dialect, 1)}
}

// CreateTable creates the table if it is missing. It never alters an existing table, and returns a
// [*settle.ConfigError] if that is unsuitable.
func (b *Box[T]) CreateTable(ctx context.Context) error {
	if b.invalid != nil {
		return b.invalid
	}
	err := b.store.Create(ctx, func(ex driver.Execer) ([]string, error) {
		return b.db.CreateStatements(ctx, ex, &schema.Table{Table: b.form()})
	})
	if err == nil {
		_, err = b.open(ctx)
	}
	return b.store.Explain("creating the table", err)
}
