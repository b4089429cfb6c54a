package database

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"

	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// A proxy may send a plain read to a replica that lags. No such read may end, drop or delete anything:
// either the write repeats its condition, or the read goes through [Primary]. A locking read, and any read
// that follows it or a write in a transaction, reaches the primary by itself.

// replicator is a dialect whose servers can have replicas.
type replicator interface {
	// OnPrimary returns the steps of a transaction that runs reads on the primary, or fails.
	OnPrimary(reads []driver.Step) []driver.Step
	// ReadOnly reports whether err is such a failure.
	ReadOnly(err error) bool
	// ReplicaCheck returns a query that a proxy treats as a plain read. Its result is true on a replica.
	ReplicaCheck() string
	// ReplicaFix names the settings that keep reads on the primary.
	ReplicaFix() string
}

// primaryAsker is a replicator whose pool reconnects when OnPrimary fails, because that suggests a failover.
type primaryAsker interface {
	// PrimaryCheck is like ReplicaCheck, but a proxy sends the query to the primary.
	PrimaryCheck() string
}

// Primary returns an Execer whose reads see every commit. If one reaches a replica anyway, its error
// matches [hook.ErrReplica].
func Primary(db *Database) driver.Execer {
	if d, ok := db.Dialect.(replicator); ok {
		return primary{Execer: db.DB, dialect: d}
	}
	return db.DB
}

// PrimaryIfAny is like [Primary] for a caller that may have only a replica, whose connections must stay open.
func PrimaryIfAny(db *Database) driver.Execer {
	if d, ok := db.Dialect.(primaryAsker); ok {
		return primary{Execer: db.DB, dialect: db.Dialect.(replicator), check: d.PrimaryCheck()}
	}
	return Primary(db)
}

// Reader returns the Execer for frequent reads that are safe on a replica, but would delay work or
// weaken its order. It is [Primary] once a replica is known to answer reads.
func Reader(db *Database) driver.Execer {
	if db.readsReplica.Load() {
		return Primary(db)
	}
	return db.DB
}

// Confirm calls read on the pool, and again on the primary if its error matches missing. If only a replica
// answers, the result matches both missing and [hook.ErrReplica].
func Confirm[T any](db *Database, missing error, read func(driver.Execer) (T, error)) (T, error) {
	found, err := read(db.DB)
	if _, replicates := db.Dialect.(replicator); !replicates || !errors.Is(err, missing) {
		return found, err
	}
	confirmed, failed := read(PrimaryIfAny(db))
	if errors.Is(failed, hook.ErrReplica) {
		return found, fmt.Errorf("%w, but %w", err, hook.ErrReplica)
	}
	return confirmed, failed
}

type primary struct {
	driver.Execer
	dialect replicator
	check   string // a PrimaryCheck that precedes each call, or empty
}

func (p primary) Batch(ctx context.Context, reads []driver.Step) error {
	if p.check != "" {
		var replica bool
		if _, err := driver.QueryOne(ctx, p.Execer, p.check, nil, &replica); err != nil {
			return err
		}
		if replica {
			return hook.ErrReplica
		}
	}
	err := p.Execer.Batch(ctx, p.dialect.OnPrimary(reads))
	if p.dialect.ReadOnly(err) {
		return fmt.Errorf("%w: %w", hook.ErrReplica, err)
	}
	if unsure, ok := errors.AsType[*driver.UnsureError](err); ok { // there was nothing to commit
		return unsure.Unwrap()
	}
	return err
}

// Query needs no more round trips than Batch. It suspends that call while the caller reads the rows.
func (p primary) Query(ctx context.Context, sql string, args ...any) (driver.Rows, error) {
	r := new(suspendedRows)
	next, resume := iter.Pull(func(yield func(driver.Rows) bool) {
		r.result = p.Batch(ctx, []driver.Step{{SQL: sql, Args: args, Rows: func(rows driver.Rows) error {
			yield(rows)
			return nil
		}}})
	})
	r.resume = resume
	if r.Rows, _ = next(); r.Rows == nil {
		return nil, r.Close()
	}
	return r, nil
}

type suspendedRows struct {
	driver.Rows
	resume func()
	result error // of the batch; set by resume
}

func (r *suspendedRows) Close() error {
	r.resume()
	return r.result
}

// CheckForReplica warns once if a plain read reaches a replica, while the primary is available. A proxy may
// route only some reads there, so call it again when a read has proved to be old.
func CheckForReplica(ctx context.Context, db *Database) {
	d, ok := db.Dialect.(replicator)
	if !ok || db.readsReplica.Load() {
		return
	}
	var replica bool
	_, err := driver.QueryOne(ctx, SharedQueries(db), d.ReplicaCheck(), nil, &replica)
	if err == nil && replica { // a privileged user can also work on a read-only server
		_, err = driver.QueryOne(ctx, Primary(db), d.ReplicaCheck(), nil, &replica)
		if err == nil && !replica && !db.readsReplica.Swap(true) {
			logs.For(ctx, cmp.Or(logs.Of(ctx), db.Logger)).Warn("reads reach a replica; its lag delays jobs", "hint", d.ReplicaFix())
		}
	}
	if db.Answered(err) && !errors.Is(err, hook.ErrReplica) { // the next statement reports an outage
		WarnOnce(db, "", "cannot check whether reads reach a replica", "error", err, "hint", d.ReplicaFix())
	}
}
