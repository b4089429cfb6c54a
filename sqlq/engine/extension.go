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

// Layout reads the columns of a table, on ex, and checks that they can have their roles. The
// table's Form and what belongs to the claims of a queue may be empty. source is for errors.
func (db *Database) Layout(ctx context.Context, ex Execer, t sqlq.Table, source string) (*Layout, error) {
	return load(ctx, ex, db.Dialect, Table{Table: t, db: db}, source)
}

// Locate does nothing.
//
// Deprecated: [Database.Layout] binds the table to its schema.
func (db *Database) Locate(context.Context, *Layout) error { return nil }

// Transact runs work in a transaction of its own on one of the database's pools,
// DB or Durable, and commits it. work keeps nothing of the transaction.
func (db *Database) Transact(ctx context.Context, on DB, work func(Execer) error) error {
	shared, err := db.Shared(ctx)
	if err != nil {
		return err
	}
	return inTx(ctx, on, shared.Gate, work)
}

// Batch runs steps in a transaction of their own, in as few round trips as there can be. They
// are made when it runs.
func (db *Database) Batch(ctx context.Context, on DB, steps func() []Step) error {
	if db.OneWriter {
		return db.Transact(ctx, on, func(ex Execer) error { return ex.Batch(db.bound(ctx), steps()) })
	}
	return db.repeat(ctx, func() error { return on.Batch(ctx, steps()) })
}

// lentPatience bounds the end of a transaction of [Lend]: a server that does not answer must not keep a worker for ever.
const lentPatience = 15 * time.Second

// Lend begins a transaction for a handler whose message is not of a queue in this database, on a pool of a database with room
// for several writers. The steps run before the handler has it. It ends by Commit or Rollback, whatever becomes of ctx.
// ended reports whether an error says that the handler ended it itself.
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

// LendOne is [Lend] for a database with one writer: begin opens the transaction, which keeps the other writers of this process waiting until it ends.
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

// Noting returns a context for a handler with a transaction, and what to call once that is committed: then the consumers of what the
// handler has published in it look at once.
func (db *Database) Noting(ctx context.Context) (handler context.Context, committed func()) {
	h := &handlerContext{Context: ctx}
	return h, func() {
		if shared, err := db.Shared(context.WithoutCancel(ctx)); err == nil {
			h.committed(shared)
		}
	}
}

// Args are the values of the parameters that a text names.
type Args map[string]any

// Bind turns the names in text, such as :id, into the dialect's placeholders, and
// returns their values as the driver takes them. Names in quotes, in comments and after another colon are left alone.
func Bind(d Dialect, text string, args Args) (string, []any, error) {
	var values []any
	at := make(map[string]int, len(args))
	numbered := d.Placeholder(1) != d.Placeholder(2)
	sql, err := replaceNames(text, func(name string) (string, error) {
		n, seen := at[name]
		if !seen || !numbered {
			value, ok := args[name]
			if !ok {
				return "", fmt.Errorf("sqlq: the statement names :%s, which has no value", name)
			}
			values = append(values, value)
			n = len(values)
			at[name] = n
		}
		return d.Placeholder(n), nil
	})
	return sql, values, err
}

// NewRowID is what stands for a new row's id in the text of a [Follower].
const NewRowID = "settle_new_id"

// EncodeHeaders makes the JSON object that a Headers column takes, with the message's ID, CorrelationID, Type and ContentType under
// [sqlq.MessageIDHeader] and its like; nil if there is nothing to keep. It
// refuses what JSON cannot carry.
func EncodeHeaders(m *settle.Message) (any, error) { return encodeHeaders(m) }

// Unpack puts what EncodeHeaders had among the headers of m, which must be its own, back in its place.
func Unpack(m *settle.Message) { unpack(m) }

// DecodeHeaders reads such an object: whole numbers become int64, others float64.
func DecodeHeaders(text []byte) (settle.Headers, error) { return decodeHeaders(text) }

// NewID makes an id for a table whose ids are text: 32 hexadecimal digits. Those of one
// process sort in the order they were made, those of several by the clock.
func NewID() string { return newID() }

// IDText is a row's id, as the driver returned it, as text: bytes in hexadecimal.
func IDText(id any) string { return idText(id) }

// CauseText is the text of an error as a Cause column takes it; nil for none.
func CauseText(err error) any {
	if err == nil {
		return nil
	}
	return cut(err.Error(), 0, 0, utf8.RuneLen)
}
