package engine

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// This file is for packages that keep tables of their own beside a queue's, such
// as outbox: their columns by roles, their statements by named parameters, their transactions.

// Layout reads a table's columns on ex, validates their roles, and binds the table to its schema;
// see [Database.SchemaOf]. The table's Form and claim settings may be empty. source names the
// caller in errors.
func (db *Database) Layout(ctx context.Context, ex Execer, t sqlq.Table, source string) (*Layout, error) {
	return load(ctx, ex, db.Dialect, Table{Table: t, db: db}, source)
}

// Locate does nothing.
//
// Deprecated: [Database.Layout] binds the table to its schema.
func (db *Database) Locate(context.Context, *Layout) error { return nil }

// Transact runs work in a new transaction on the pool on, which is DB or Durable, and commits it.
// work must not retain its argument.
func (db *Database) Transact(ctx context.Context, on DB, work func(Execer) error) error {
	shared, err := db.Shared(ctx)
	if err != nil {
		return err
	}
	return inTx(ctx, on, shared.Gate, work)
}

// Batch runs steps in a new transaction, in as few round trips as possible. It calls steps again
// for each retry.
func (db *Database) Batch(ctx context.Context, on DB, steps func() []Step) error {
	if db.OneWriter {
		return db.Transact(ctx, on, func(ex Execer) error { return ex.Batch(db.bound(ctx), steps()) })
	}
	return db.repeat(ctx, func() error { return on.Batch(ctx, steps()) })
}

// lentPatience bounds the end of a transaction of [Lend]: a server that does not answer must not keep a worker for ever.
const lentPatience = 15 * time.Second

// Lend begins a transaction for a handler whose message comes from another source, on a database
// with concurrent writers. The steps in first run before the handler. The caller must call Commit
// or Rollback, which work even after ctx has ended. ended reports whether an error means that the
// handler ended the transaction itself.
func Lend[T any](ctx context.Context, on DB, ended func(error) bool, first ...Step) (HandlerTx[T], error) {
	conn, err := on.Conn(ctx)
	if err != nil {
		return HandlerTx[T]{}, err
	}
	tx, err := conn.Begin(ctx, first...)
	if err != nil {
		return HandlerTx[T]{}, errors.Join(err, conn.Close())
	}
	native, ok := tx.Native().(T)
	if !ok {
		return HandlerTx[T]{}, errors.Join(errors.New("the database is closed"), tx.Rollback(ctx), conn.Close())
	}
	over := false
	end := func(how func(context.Context) error) error {
		if over {
			return nil
		}
		over = true
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lentPatience)
		defer cancel()
		err := how(ctx)
		_ = conn.Close() // what it has to say changes nothing of how the transaction ended
		return err
	}
	return HandlerTx[T]{
		Native: native, Exec: tx, Ended: ended,
		Intact: func(ctx context.Context) error {
			if tx.Spoiled() {
				return errSpoiled
			}
			return tx.Batch(ctx, nil)
		},
		Commit:   func() error { return end(func(ctx context.Context) error { return tx.Commit(ctx, nil, nil) }) },
		Rollback: func() error { return end(tx.Rollback) },
	}, nil
}

// LendOne is like [Lend] for a database with one writer. begin opens the transaction, which blocks
// the other writers of this process until it ends.
func LendOne[T any](ctx context.Context, db *Database, begin func(context.Context) (HandlerTx[T], error), first ...Step) (HandlerTx[T], error) {
	shared, err := db.Shared(ctx)
	if err != nil {
		return HandlerTx[T]{}, err
	}
	if err := shared.Gate.lock(ctx); err != nil {
		return HandlerTx[T]{}, err
	}
	ctx = context.WithoutCancel(ctx) // its end would be that of the transaction
	tx, err := begin(ctx)
	if err != nil {
		shared.Gate.unlock()
		return HandlerTx[T]{}, err
	}
	next := sync.OnceFunc(shared.Gate.unlock)
	commit, rollback := tx.Commit, tx.Rollback
	tx.Commit = func() error {
		defer next()
		return commit()
	}
	tx.Rollback = func() error {
		defer next()
		return rollback()
	}
	if err := Sequence(ctx, tx.Exec, first); err != nil {
		return HandlerTx[T]{}, errors.Join(err, tx.Rollback())
	}
	return tx, nil
}

// Noting returns a context for a handler that has a transaction, and a function to call after the
// commit. That function wakes the consumers of every queue that the handler published to.
func (db *Database) Noting(ctx context.Context) (handler context.Context, committed func()) {
	h := &handlerContext{Context: ctx}
	return h, func() {
		if shared, err := db.Shared(context.WithoutCancel(ctx)); err == nil {
			h.committed(shared)
		}
	}
}

// Args maps the names of a statement's parameters to their values.
type Args map[string]any

// Bind replaces named parameters such as :id with the dialect's placeholders, and returns the
// arguments in order. It ignores names in quotes, in comments and after a double colon.
func Bind(d Dialect, text string, args Args) (string, []any, error) {
	var values []any
	at := make(map[string]int, len(args))
	numbered := d.Placeholder(1) != d.Placeholder(2)
	sql, err := replaceNames(text, func(name string) (string, error) {
		n, seen := at[name]
		if !seen || !numbered {
			value, ok := args[name]
			if !ok {
				return "", fmt.Errorf("sqlq: missing value for parameter :%s", name)
			}
			values = append(values, value)
			n = len(values)
			at[name] = n
		}
		return d.Placeholder(n), nil
	})
	return sql, values, err
}

// NewRowID stands for the new row's id in the second statement of [Dialect.Follow].
const NewRowID = "settle_new_id"

// EncodeHeaders returns the JSON object for a Headers column, or nil if there is nothing to store.
// The object includes the message's ID, CorrelationID, Type, ContentType, ContentEncoding and
// ReplyTo. EncodeHeaders rejects values that JSON cannot represent and headers that exceed the
// limits of [settle.Message].
func EncodeHeaders(m *settle.Message) (any, error) { return encodeHeaders(m) }

// Unpack moves the fields that [EncodeHeaders] stored as headers back into m. It modifies
// m.Headers.
func Unpack(m *settle.Message) { unpack(m) }

// DecodeHeaders parses a Headers column. Integers become int64, and other numbers float64.
func DecodeHeaders(text []byte) (settle.Headers, error) { return decodeHeaders(text) }

// NewID returns a new text id of 32 hexadecimal digits. Ids from one process sort in creation
// order; ids from several processes sort by their clocks.
func NewID() string { return newID() }

// IDText formats a row id that the driver returned. Bytes become hexadecimal.
func IDText(id any) string { return idText(id) }

// CauseText returns the text of err for a Cause column, or nil if err is nil.
func CauseText(err error) any {
	if err == nil {
		return nil
	}
	return cut(err.Error(), 0, 0, utf8.RuneLen)
}
