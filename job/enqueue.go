package job

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jobkey"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq"
)

// Enqueue publishes one job and returns its id. Its errors are those of [settle.Publisher].
//
// On a queue table the id is the row id, which Get, Cancel and Reschedule take. For a duplicate it
// is the id of the existing job, if that is known. On other publishers the id is Message.ID, which
// is random unless [ID] sets it.
func (t *Type[T]) Enqueue(ctx context.Context, to settle.Publisher, args T, options ...Option) (id string, err error) {
	m, err := t.Message(args, options...)
	if err != nil {
		return "", err
	}
	var ids [1]string
	err = t.publish(ctx, to, []settle.Message{m}, ids[:])
	return ids[0], err
}

// EnqueueMany publishes one job for each element of args in one call, and returns their ids in the
// same order, as [Type.Enqueue] does. If a job cannot be encoded, none is published. After any other
// error, [settle.PublishErrors] gives the result of each job.
//
// The options apply to every job, so different jobs that all have one [ID] or unique key are an
// error. To give each job its own options, pass the results of [Type.Message] to Publish.
func (t *Type[T]) EnqueueMany(ctx context.Context, to settle.Publisher, args []T, options ...Option) (ids []string, err error) {
	if len(args) == 0 {
		return nil, nil
	}
	msgs := make([]settle.Message, len(args))
	now := time.Now()
	sameID := true
	sameKey := true
	sameBody := true
	for i := range args {
		if msgs[i], err = t.message(args[i], now, options); err != nil {
			return nil, fmt.Errorf("args[%d]: %w", i, err)
		}
		m := &msgs[i]
		first := &msgs[0]
		sameID = sameID && m.ID != "" && m.ID == first.ID
		sameKey = sameKey && m.Unique.Key != "" && m.Unique.Key == first.Unique.Key
		sameBody = sameBody && bytes.Equal(m.Body, first.Body)
	}
	if (sameID || sameKey) && !sameBody {
		return nil, settle.Permanent(fmt.Errorf("job %q: all %d jobs have the same id or unique key, so only one would run; build each with Message and pass them to Publish", t.name, len(args)))
	}
	ids = make([]string, len(msgs))
	return ids, t.publish(ctx, to, msgs, ids)
}

// publish publishes msgs and stores the id of each in ids.
func (t *Type[T]) publish(ctx context.Context, to settle.Publisher, msgs []settle.Message, ids []string) (err error) {
	switch to := to.(type) {
	case nil:
		err = settle.Permanent(errors.New("the publisher is nil; pass a queue, a publisher or an outbox"))
	case sqlq.Enqueuer:
		var receipts []sqlq.Receipt
		receipts, err = to.Enqueue(ctx, msgs...)
		for i := range min(len(receipts), len(ids)) {
			ids[i] = receipts[i].ID
			if err == nil && receipts[i].Duplicate {
				err = t.checkSuccessor(ctx, to.(settle.Publisher), &msgs[i], receipts[i])
			}
		}
	default:
		for i := range msgs {
			if msgs[i].ID == "" {
				msgs[i].ID = rand.Text()
			}
			ids[i] = msgs[i].ID
		}
		if err = to.Publish(ctx, msgs...); err == nil {
			err = t.checkSuccessor(ctx, to, &msgs[0], sqlq.Receipt{})
		}
		finder, canFind := to.(uniqueFinder)
		for i := 0; canFind && err == nil && i < len(msgs); i++ {
			if m := &msgs[i]; m.Unique.Scope == settle.UniqueWhileKept && !settle.IsDryRun(ctx) {
				ids[i], err = finder.FindUnique(ctx, m.Unique.Key, m.To)
			}
		}
	}
	if err != nil {
		err = fmt.Errorf("job %q: %w", t.name, err)
	}
	return err
}

// Message returns a job as a message without publishing it. Use it to enqueue many jobs, of any
// types, in one Publish call. Its error is marked with [settle.Permanent].
func (t *Type[T]) Message(args T, options ...Option) (m settle.Message, err error) {
	return t.message(args, time.Now(), options)
}

// message builds a job that is due at from, unless an option delays it.
func (t *Type[T]) message(args T, from time.Time, options []Option) (settle.Message, error) {
	return t.messageWith(0, args, from, options)
}

// messageWith is like message for a job that has the given priority, unless an option sets one.
func (t *Type[T]) messageWith(priority int, args T, from time.Time, options []Option) (m settle.Message, err error) {
	m = settle.Message{Type: t.name, ContentType: t.contentType, Priority: priority}
	if m.Body, err = t.encode(args); err != nil && !hook.IsSampleTime(from) { // a sample's zero T may be invalid
		return settle.Message{}, settle.Permanent(fmt.Errorf("job %q: cannot encode %T: %w", t.name, args, err))
	}
	if err := applyOptions(&m, from, t.defaults, options); err != nil {
		return settle.Message{}, settle.Permanent(fmt.Errorf("job %q: %w", t.name, err))
	}
	if m.Unique.Key != "" {
		m.Unique.Key = t.UniqueKey(m.Unique.Key)
	}
	t.markOneAttempt(&m)
	return m, nil
}

// Periodic returns the Message function of a schedule.Entry that enqueues this type. args computes
// the arguments for an instant; if it is nil, they are the zero T. If a job cannot be encoded, the
// function panics, which the scheduler logs and retries. [UniquePer] uses the period of the instant,
// however late the job is published.
func (t *Type[T]) Periodic(args func(at time.Time) T, options ...Option) func(at time.Time) settle.Message {
	return func(at time.Time) settle.Message {
		var v T
		if args != nil && !hook.IsSampleTime(at) {
			v = args(at)
		}
		m, err := t.message(v, at, options)
		if err != nil {
			panic(err)
		}
		return m
	}
}

// UniqueKey returns the Unique.Key that is stored for a key of this type, which GetUnique takes. It
// includes the type's name, so equal keys of different types do not conflict. A name that contains
// a colon is escaped.
//
// For [UniquePer], the stored key also includes the period. Read it from Unique.Key in the result of
// [Type.Message].
func (t *Type[T]) UniqueKey(key string) string { return jobkey.Join(t.name, key) }

// Option sets fields of a job's message; see [settle.Message] for their meaning. You can write a
// custom Option for any other field.
type Option func(*settle.Message) error

func set(change func(*settle.Message)) Option {
	return func(m *settle.Message) error {
		change(m)
		return nil
	}
}

// invalid returns an option that fails the enqueue.
func invalid(err error) Option { return func(*settle.Message) error { return err } }

// Delay runs the job no earlier than d from now.
func Delay(d time.Duration) Option {
	return set(func(m *settle.Message) { setDelay(m, d, time.Time{}) })
}

// At runs the job no earlier than the given time, by this process's clock.
func At(t time.Time) Option { return set(func(m *settle.Message) { setDelay(m, time.Until(t), t) }) }

// Expires drops the job instead of starting an attempt later than d after the enqueue, and frees its
// [Unique] key then. A job that has stored a [Step] continues, also through a [Sleep]. It is
// dead-lettered if it snoozes past that time.
func Expires(d time.Duration) Option { return set(func(m *settle.Message) { m.Expires = d }) }

// Priority sets the priority. Higher values run first.
func Priority(p int) Option { return set(func(m *settle.Message) { m.Priority = p }) }

// Key sets the ordering key, which lanes, FIFO queues and shared limits can use.
func Key(key string) Option { return set(func(m *settle.Message) { m.Key = key }) }

// ID sets Message.ID, which an inbox deduplicates by.
func ID(id string) Option { return set(func(m *settle.Message) { m.ID = id }) }

// To sets the destination: a routing key, a topic, or a group in a queue table.
//
// In a table, the job then belongs to the named queue. On another queue, Cancel, Reschedule,
// SetPriority and [Wait] return an sqlq.ErrNotFound that names the job's queue. Lookups by unique key
// or Message.ID search only their own queue.
func To(destination string) Option { return set(func(m *settle.Message) { m.To = destination }) }

// Header adds a header, such as a tenant id.
func Header(name string, value any) Option {
	return set(func(m *settle.Message) {
		if m.Headers == nil {
			m.Headers = settle.Headers{}
		}
		m.Headers[name] = value
	})
}

// Unique skips the job if one of the same type and key is waiting, running or between retries.
// Queue tables and the outbox support unique jobs.
//
// If the running job holds the key itself, Enqueue returns an error marked with [settle.Permanent]. Use
// [UniqueWhileWaiting] for a job that enqueues its successor.
func Unique(key string) Option { return unique(settle.Unique{Key: key}) }

// UniqueWhileWaiting skips the job if one of the same type and key is waiting. A job that is running
// does not count, so a change that is made during a run gets its own job.
func UniqueWhileWaiting(key string) Option {
	return unique(settle.Unique{Key: key, Scope: settle.UniqueWhileWaiting})
}

// UniqueWhileKept skips the job if the queue table has one of the same type and key in any state, also if that is
// finished, cancelled or dead. Enqueue then returns the first job's id, as [Type.Find] does. The key is free once that
// job is deleted, usually by retention. It does not conflict with the keys of the other options.
//
// Brokers, outboxes and queues with a dead-letter table reject the option with a permanent error.
func UniqueWhileKept(key string) Option {
	return unique(settle.Unique{Key: key, Scope: settle.UniqueWhileKept})
}

// UniqueFor skips the job if one of the same type and key was enqueued within the last d. The id
// of a skipped job is empty, so only the first caller can [Wait] for it. For one job per hour or day,
// as with schedule.Every, use [UniquePer].
func UniqueFor(key string, d time.Duration) Option {
	if d <= 0 {
		return invalid(fmt.Errorf("UniqueFor: %v is not positive; pass a period, or use Unique", d))
	}
	return unique(settle.Unique{Key: key, For: d})
}

// Debounce delays the job by d, and replaces a waiting job of the same type and key. A burst of jobs
// thus runs once, with the last arguments, d after it ends. A burst that never ends never runs; use
// [DebounceUpTo] to limit the wait. A job that has finished a [Step] or begun a [Sleep] is not
// replaced, but ends first.
func Debounce(key string, d time.Duration) Option { return DebounceUpTo(key, d, 0) }

// DebounceUpTo is like [Debounce], but the job is due at most maxWait after the first job of the
// burst. maxWait must not be less than d. Zero means no limit.
func DebounceUpTo(key string, d, maxWait time.Duration) Option {
	replace := unique(settle.Unique{Key: key, Replace: true, MaxWait: maxWait})
	return func(m *settle.Message) error {
		setDelay(m, d, time.Time{})
		return replace(m)
	}
}

// ReportDuplicate makes Enqueue return [settle.ErrDuplicate] if it skips a unique job.
func ReportDuplicate() Option { return set(func(m *settle.Message) { m.Unique.Tell = true }) }

func unique(u settle.Unique) Option {
	return func(m *settle.Message) error {
		if u.Key == "" {
			return errors.New("the unique key is empty; pass the value that identifies the job")
		}
		tell := m.Unique.Tell
		m.Unique = u
		m.Unique.Tell = tell
		if d := draftOf(m); d != nil {
			d.period = 0 // the last unique option wins
		}
		return nil
	}
}
