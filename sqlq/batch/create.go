package batch

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/lifetime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// Option configures a new batch; see [Batches.Create].
type Option func(*definition, *store) error

// definition collects the options of a new batch.
type definition struct {
	name        string
	parent      *Batch
	completions []completion
}

const maxName = 255 // bytes

// Name labels the batch in lists. It need not be unique, and has at most 255 bytes.
func Name(name string) Option {
	return func(d *definition, _ *store) error {
		if len(name) > maxName || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
			return fmt.Errorf("invalid name %.40q; use at most %d bytes of printable text", name, maxName)
		}
		d.name = name
		return nil
	}
}

// Parent makes the new batch a child of another batch of the same table. The child counts as one
// member of its parent, and ends when it finishes. Its completion jobs are not members. Create
// returns the errors of [Batch.Publish] if the parent accepts no members.
func Parent(parent *Batch) Option {
	return func(d *definition, _ *store) error {
		if d.parent = parent; parent == nil {
			return errors.New("the parent is nil; pass a batch, or omit batch.Parent")
		}
		return nil
	}
}

// OnFinish enqueues a job when the batch finishes, in whichever state. The job's Delay and Expires
// count from then. It cannot be unique. A batch can have any number of completion jobs.
func OnFinish[T any](t *job.Type[T], args T, options ...job.Option) Option {
	return on(onFinish, t, args, options)
}

// OnSuccess is like [OnFinish], but only for a batch that finishes as [Succeeded].
func OnSuccess[T any](t *job.Type[T], args T, options ...job.Option) Option {
	return on(onSuccess, t, args, options)
}

// OnFailure is like [OnFinish], but only for a batch that finishes as [Failed] or [Cancelled]. It
// also applies to [Unknown] if the batch has no [OnUnknown] job.
func OnFailure[T any](t *job.Type[T], args T, options ...job.Option) Option {
	return on(onFailure, t, args, options)
}

// OnUnknown is like [OnFinish], but only for a batch that finishes as [Unknown].
func OnUnknown[T any](t *job.Type[T], args T, options ...job.Option) Option {
	return on(onUnknown, t, args, options)
}

func on[T any](trigger string, t *job.Type[T], args T, options []job.Option) Option {
	return func(d *definition, s *store) error {
		m, err := t.Message(args, options...)
		if err != nil {
			return err
		}
		m.To = cmp.Or(m.To, s.layout.GroupValue) // the service may belong to another queue
		headers, err := schema.EncodeHeaders(&m)
		if err = cmp.Or(err, s.checkCompletion(&m)); err != nil {
			return fmt.Errorf("completion job %q: %w", t.Name(), err)
		}
		text, _ := headers.(string)
		d.completions = append(d.completions, completion{trigger, m.To, m.Key, text, m.Body, m.Delay, m.Expires, m.Priority})
		return nil
	}
}

// checkCompletion rejects a job that the table might not accept when the batch finishes.
func (s *store) checkCompletion(m *settle.Message) error {
	l := s.layout
	switch {
	case m.Unique != settle.Unique{}, m.ID != "" && s.db.Dialect.TakesID(l.Column(schema.RoleID)):
		return errors.New("it could be skipped as a duplicate; remove its unique key or ID")
	case m.To != "" && !l.Has(schema.RoleGroup):
		return fmt.Errorf("its queue is %q, but the table has no Group column; remove job.To", m.To)
	case m.Key != "" && !l.Has(schema.RoleKey):
		return errors.New("it has a key, but the table has no Key column; remove job.Key")
	case m.Expires > 0 && !l.Has(schema.RoleExpiresAt):
		return errors.New("it expires, but the table has no ExpiresAt column; remove job.Expires")
	}
	return cmp.Or(lifetime.Check(m), l.Misfit(schema.RoleGroup, m.To), l.Misfit(schema.RoleKey, m.Key), l.Misfit(schema.RolePriority, int64(m.Priority)),
		l.Misfit(schema.RolePayload, s.db.Dialect.Body(l.Column(schema.RolePayload), m.Body)))
}

// Create creates an open batch. Add its members, and then call [Batch.Close]. A crash before Close
// leaves the batch open; use [Batches.CreateIn] to commit all three steps together.
func (bs *Batches) Create(ctx context.Context, options ...Option) (*Batch, error) {
	b := bs.newBatch()
	if err := bs.commit(ctx, "creating a batch", func(s *store, tx engine.Execer) error { return s.create(ctx, tx, b.id, options) }); err != nil {
		return nil, err
	}
	return b, nil
}

// CreateIn is like [Batches.Create], but runs in the caller's transaction, such as postgres.Tx(tx).
// Until that commits, use the batch only through [Batch.In] and [Batch.CloseIn].
func (bs *Batches) CreateIn(ctx context.Context, tx engine.Execer, options ...Option) (*Batch, error) {
	b := bs.newBatch()
	if err := bs.run(ctx, tx, "creating a batch", func(s *store) error { return s.create(ctx, tx, b.id, options) }); err != nil {
		return nil, err
	}
	return b, nil
}

// newBatch returns a batch with a new id: the time and 28 random bits. It is short, because every
// member stores it.
func (bs *Batches) newBatch() *Batch { return bs.Batch(schema.NewID()[3:23]) }

func (s *store) create(ctx context.Context, tx engine.Execer, id string, options []Option) error {
	var d definition
	for _, apply := range options {
		if err := apply(&d, s); err != nil {
			return settle.Permanent(err)
		}
	}
	var parent any
	if d.parent != nil {
		if err := s.admit(ctx, tx, d.parent.id); err != nil {
			return fmt.Errorf("parent %q: %w", d.parent.id, err)
		}
		parent = d.parent.id
	}
	completions, err := json.Marshal(d.completions)
	if err != nil {
		return err
	}
	_, err = s.exec(ctx, tx, fmt.Sprintf("INSERT INTO %s (id, parent_id, name, state, created_at, dead_table, completions) VALUES (:id, :parent, :name, '%s', %s, :dead, :completions)",
		s.batches, Open, s.side.Clock()), schema.Args{"id": id, "parent": parent, "name": d.name, "dead": s.options.DeadTable, "completions": string(completions)})
	if err != nil {
		return err
	}
	return s.addPart(ctx, tx, id, "", "", 0) // the guard
}
