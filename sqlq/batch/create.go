package batch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle"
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
	notes       notes
	completions []completion
	messages    []settle.Message // of the completions
}

const (
	maxName  = 255                // bytes
	creating = "creating a batch" // the operation, in errors
	guardKey = ""                 // the part key of a guard
)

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
// member of its parent, and ends when it finishes. Create returns the errors of [Batch.Publish] if
// the parent accepts no members.
//
// A closed parent does not wait for the child's completion jobs. If one of them adds the next stage
// to the parent, leave the parent open and let that job close it.
func Parent(parent *Batch) Option {
	return func(d *definition, _ *store) error {
		if d.parent = parent; parent == nil {
			return errors.New("the parent is nil; pass a batch, or omit batch.Parent")
		}
		return nil
	}
}

// StallAfter sets how long the batch may make no progress before [Batches.Stalled] returns it. The
// default is 3 minutes, and a negative value exempts the batch. Raise it for a batch that stays open
// between rare additions, or whose queue runs jobs less often than that.
func StallAfter(idle time.Duration) Option {
	return func(d *definition, _ *store) error {
		d.notes.StallAfter = idle
		return nil
	}
}

// OnFinish enqueues a job when the batch finishes, in whichever state. The job's Delay and Expires
// count from then. It cannot be unique. A batch can have any number of completion jobs.
//
// The job carries the headers, such as a trace, that the database's [settle.PublishMiddleware] derives
// from the context of Create. Middleware therefore sees the job at the finish, and also in a dry run
// in Create; see [settle.IsDryRun].
// The headers that a middleware sets in the dry run are kept if it has read a value from the context.
//
// In two cases the job is enqueued as the dry run left it, with only the status added, so a signature
// does not cover that status:
//
//   - A middleware used the context to change more than headers, for example to encrypt the body with
//     a tenant's key. No middleware then sees the real publish.
//   - A middleware rejects the job at the finish, for example because the context has no tenant.
func OnFinish[T any](t job.Definition[T], args T, options ...job.Option) Option {
	return on(onFinish, t, args, options)
}

// OnSuccess is like [OnFinish], but only for a batch that finishes as [Succeeded].
func OnSuccess[T any](t job.Definition[T], args T, options ...job.Option) Option {
	return on(onSuccess, t, args, options)
}

// OnFailure is like [OnFinish], but only for a batch that finishes as [Failed] or [Cancelled]. It
// also applies to [Unknown] if the batch has no [OnUnknown] job.
func OnFailure[T any](t job.Definition[T], args T, options ...job.Option) Option {
	return on(onFailure, t, args, options)
}

// OnUnknown is like [OnFinish], but only for a batch that finishes as [Unknown].
func OnUnknown[T any](t job.Definition[T], args T, options ...job.Option) Option {
	return on(onUnknown, t, args, options)
}

func on[T any](trigger string, t job.Definition[T], args T, options []job.Option) Option {
	return func(d *definition, s *store) error {
		m, err := t.Message(args, options...)
		if err != nil {
			return err
		}
		if (m.Unique != settle.Unique{}) || m.ID != "" && s.db.Dialect.TakesID(s.layout.Column(schema.RoleID)) {
			return fmt.Errorf("completion job %q: it could be skipped as a duplicate; remove its unique key or ID", t.Name())
		}
		c, err := s.newCompletion(trigger, m)
		if err != nil {
			return err
		}
		m.To = c.To
		d.messages = append(d.messages, m)
		d.completions = append(d.completions, c)
		return nil
	}
}

// Create creates an open batch. Add its members, and then call [Batch.Close]. A crash before Close
// leaves the batch open; use [Batches.CreateIn] to commit all three steps together.
func (bs *Batches) Create(ctx context.Context, options ...Option) (*Batch, error) {
	var opened *store
	err := bs.runOnPool(ctx, creating, func(_ context.Context, s *store) error {
		opened = s
		return nil
	})
	if err != nil {
		return nil, err
	}
	d, err := opened.define(ctx, options) // outside the retries, because it calls the middleware
	if err != nil {
		return nil, bs.explain(creating, err)
	}
	b := bs.newBatch()
	err = b.commitOnce(ctx, creating, guardKey, func(ctx context.Context, s *store, tx engine.Execer) error { return s.create(ctx, tx, b.id, d) })
	if err != nil {
		return nil, err
	}
	return b, nil
}

// CreateIn is like [Batches.Create], but runs in the caller's transaction, such as postgres.Tx(tx).
// Until that commits, use the batch only through [Batch.In] and [Batch.CloseIn].
func (bs *Batches) CreateIn(ctx context.Context, tx engine.Execer, options ...Option) (*Batch, error) {
	b := bs.newBatch()
	err := bs.run(ctx, tx, creating, func(s *store) error {
		d, err := s.define(ctx, options)
		if err != nil {
			return err
		}
		return s.create(ctx, tx, b.id, d)
	})
	if err != nil {
		return nil, err
	}
	return b, nil
}

// newBatch returns a batch with a new id: the time and 28 random bits. It is short, because every
// member stores it.
func (bs *Batches) newBatch() *Batch { return bs.Batch(schema.NewID()[3:23]) }

// define applies the options of a new batch.
func (s *store) define(ctx context.Context, options []Option) (*definition, error) {
	d := new(definition)
	for _, apply := range options {
		if err := apply(d, s); err != nil {
			return nil, settle.Permanent(err)
		}
	}
	s.captureContext(ctx, d)
	return d, nil
}

func (s *store) create(ctx context.Context, tx engine.Execer, id string, d *definition) error {
	if d.parent != nil {
		if err := s.admit(ctx, tx, d.parent.id); err != nil {
			return fmt.Errorf("parent %q: %w", d.parent.id, err)
		}
	}
	completions, err := json.Marshal(d.completions)
	if err != nil {
		return err
	}
	return s.send(ctx, tx, s.creation(id, Open, string(completions), d)...)
}

// creation returns the statements that insert a batch and its guard.
func (s *store) creation(id string, state State, completions string, d *definition) []statement {
	var parent any
	if d.parent != nil {
		parent = d.parent.id
	}
	text := fmt.Sprintf("INSERT INTO %s (id, parent_id, name, state, created_at, dead_table, completions, counts) VALUES (:id, :parent, :name, '%s', %s, :dead, :completions, :notes)",
		s.batches, state, s.side.Clock())
	args := schema.Args{"id": id, "parent": parent, "name": d.name, "dead": s.options.DeadTable, "completions": completions, "notes": d.notes.value()}
	return []statement{{text: text, args: args}, s.newPart(id, "", guardKey, 0)}
}
