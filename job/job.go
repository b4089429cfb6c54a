// Package job adds typed background jobs to settle. One declaration gives a typed enqueue and a typed
// handler, on every backend.
//
// # Defining and enqueuing
//
// Declare each job type once, in a package that producers and workers share:
//
//	var SendEmail = job.Define[Email]("email.send", job.Timeout(time.Minute))
//
// [Type.Enqueue] takes any [settle.Publisher]: a queue table, the publisher of a broker, or an
// outbox. The In method of a queue table or an outbox enqueues in your own transaction:
//
//	id, err := SendEmail.Enqueue(ctx, emails.In(tx), Email{To: "a@example.com"}, job.Delay(time.Minute))
//
// # Handling
//
// A [Router] passes each message to the handler of its type. Register a function that returns an error
// with [Type.Work], and use [Type.Handle] only if it needs an outcome such as [settle.RetryAfter] or
// [settle.Drop]:
//
//	a := app.New(db, app.Config{})
//	emails := a.Queue("emails", 8)
//	SendEmail.Work(a.Router, func(ctx context.Context, e Email, d *settle.Delivery) error {
//		return deliver(ctx, e)
//	})
//
// A [TxRouter] does the same for handlers that run in a database transaction or an inbox.
//
// A job is an ordinary message: Message.Type is the name of its type, and the body is its arguments
// in JSON, or in the format of a [Codec]. Programs in other languages can enqueue jobs too.
//
// # Attempts, timeouts and duplicates
//
// A queue's attempt limit and timeout are in [settle.Options]. [MaxAttempts] and [Timeout] replace them for
// one type, and [AttemptLimit] and [TimeLimit] for one job.
//
// To skip duplicates, use [Unique]. Use [UniqueWhileWaiting] if a change during a run needs another run,
// [UniqueFor] or [UniquePer] for one job per period, and [Debounce] to run once after a burst. With [UniqueWhileKept]
// and [Type.Find], a key such as an order's number names one job for as long as the table keeps it.
//
// # Results, progress and steps
//
// A queue table that is created from sqlq.Jobs keeps a record of each job. A handler adds to it with
// [SetResult] and [SetProgress], and any process reads the result with [Result] or [Wait].
//
// [Type.Returns] declares a result that the compiler checks.
//
// # Workflows
//
// [Step], [StepTx] and [Loop] store the parts of a handler that have finished, so that they are not
// repeated when the handler runs again. [Try] also stores a final failure, so that the handler can compensate for it.
// A job waits without a worker: for a time with [Sleep], for a
// [Signal] or a message in a [Mailbox], for the earliest of several with [First], and for child jobs
// with [Type.Call] and [Type.Map]. [Parallel] runs several of these concurrently.
//
// # Deploys
//
// A worker snoozes jobs of a type that it does not know, so a new type can be enqueued before every
// worker has it; see [Router].UnknownGrace. To rename a type, use [FormerNames]. To change a
// workflow's steps, use [Version].
//
// Package job/jobtest has helpers for unit tests.
//
// # Terms in the source code
//
// The turn is the lock that lets one goroutine of a handler at a time read or write the job's stored
// steps. Package internal/workflow/history defines branches and waits.
package job

import (
	"fmt"
	"reflect"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/jsonvalue"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/internal/util/panics"
	"github.com/settlemq/settle/internal/util/throttle"
)

// Type is a job type whose arguments are a T. Create it with [Define]. It is safe for concurrent
// use.
type Type[T any] struct {
	policy
	contentType string
	encode      func(T) ([]byte, error)
	decode      func(*settle.Delivery) (T, error)

	successorWarnings throttle.Gate
}

// Definition is a [*Type] or a [*Returning] whose arguments are a T.
type Definition[T any] interface {
	Name() string
	Message(args T, options ...Option) (settle.Message, error)
	Decode(d *settle.Delivery) (T, error)
	hook.HasDestination
}

// Codec converts the arguments of a job to and from a message body.
type Codec[T any] struct {
	// ContentType is the MIME type of the body, such as "application/x-protobuf".
	ContentType string
	Marshal     func(T) ([]byte, error)
	// Unmarshal must not modify the body. If it fails, the job is dead-lettered.
	Unmarshal func([]byte) (T, error)
}

// Define declares a job type whose arguments are encoded as JSON and decoded as by [settle.JSON].
// The name is stored in every job, so keep it stable. Define panics if the name, a setting or a JSON
// tag of T is invalid; call it in a package-level variable.
//
// Arguments that JSON would not restore, such as an unexported field that is set, fail the enqueue with a
// permanent [ErrDataLoss]. To omit a field, tag it `json:"-"`.
func Define[T any](name string, settings ...Setting) *Type[T] {
	if err := jsonvalue.CheckTags(reflect.TypeFor[T]()); err != nil {
		reject(name, "arguments", err.Error(), "for another encoding, use DefineWith")
	}
	return &Type[T]{
		policy:      newPolicy(name, settings),
		contentType: "application/json",
		encode:      encodeArguments[T],
		decode: func(d *settle.Delivery) (v T, err error) {
			err = jsonvalue.Unmarshal(d.Body, d.ContentEncoding, &v)
			return v, err
		},
	}
}

// DefineWith is like [Define] with another codec than JSON.
func DefineWith[T any](name string, codec Codec[T], settings ...Setting) *Type[T] {
	if codec.Marshal == nil || codec.Unmarshal == nil {
		reject(name, "Codec", "Marshal or Unmarshal is nil", "set both, or use Define for JSON")
	}
	return &Type[T]{
		policy:      newPolicy(name, settings),
		contentType: codec.ContentType,
		encode:      codec.Marshal,
		decode:      func(d *settle.Delivery) (T, error) { return codec.Unmarshal(d.Body) },
	}
}

// Name returns the name of the type, which is the Message.Type of its jobs.
func (t *Type[T]) Name() string { return t.name }

// Decode returns the arguments in the body of d. It does not check d.Type. Use it in a
// [settle.BatchHandler] or in middleware. Its error is marked with [settle.Permanent].
func (t *Type[T]) Decode(d *settle.Delivery) (T, error) {
	v, err := t.decode(d)
	if err != nil {
		err = settle.Permanent(fmt.Errorf("job %q: cannot decode the body into %T: %w", t.name, v, err))
	}
	return v, err
}

// Setting configures a job type; see [Define]. [MaxAttempts], [Timeout] and [Backoff] also configure a [Step].
type Setting func(*policy)

// policy is the part of a Type that does not depend on its arguments.
type policy struct {
	destination
	name        string
	former      []string
	timeout     time.Duration
	backoff     *settle.Backoff // nil: not set
	maxAttempts int
	version     *int // nil: not set
	defaults    []Option
}

// destination keeps the embedded field unexported.
type destination = hook.Destination

// Timeout cancels the handler's context after d, with the cause [settle.ErrTimeout]. It replaces
// Options.Timeout for this type, also in a [TxRouter]. Run fails if the source cannot allow that long. For
// one job, use [TimeLimit].
func Timeout(d time.Duration) Setting { return func(p *policy) { p.timeout = d } }

// Backoff sets the delay after an error, a panic, and a [settle.Retry] without a delay of its own. By
// default, Options.Backoff applies.
func Backoff(b settle.Backoff) Setting { return func(p *policy) { p.backoff = &b } }

// MaxAttempts dead-letters a job when its attempt n fails. It replaces Options.MaxAttempts for this type.
// Run fails if the source cannot apply it. For one job, use [AttemptLimit].
//
// A limit of 1 means one start: an interrupted job is dead-lettered with [settle.ErrInterrupted], unless
// its handler is transactional. On a broker, a crash can still repeat the job.
func MaxAttempts(n int) Setting { return func(p *policy) { p.maxAttempts = n } }

// FormerNames also routes jobs with these names to the type's handler. Keep a former name until no
// job with it is left, including dead letters that you may redrive.
func FormerNames(names ...string) Setting {
	return func(p *policy) { p.former = append(p.former, names...) }
}

// Defaults applies options to every job of the type, before those of the Enqueue call.
func Defaults(options ...Option) Setting {
	return func(p *policy) { p.defaults = append(p.defaults, options...) }
}

// maxName is the longest type that RabbitMQ carries, in bytes.
const maxName = 255

func newPolicy(name string, settings []Setting) policy {
	p := policy{name: name}
	for _, set := range settings {
		set(&p)
	}
	switch {
	case p.timeout < 0:
		reject(name, "Timeout", fmt.Sprintf("%v is negative", p.timeout), "use a positive value, or remove it")
	case p.maxAttempts < 0:
		reject(name, "MaxAttempts", fmt.Sprintf("%d is negative", p.maxAttempts), "use a positive value, or remove it")
	case p.declaredVersion() < 1:
		reject(name, "Version", fmt.Sprintf("%d is not positive", *p.version), "use 2 for the first change")
	}
	for _, n := range p.names() {
		if n == "" || len(n) > maxName || !utf8.ValidString(n) || strings.ContainsFunc(n, unicode.IsControl) {
			reject(name, "name", fmt.Sprintf("%q is invalid", n), fmt.Sprintf(`use 1 to %d bytes of printable text, such as "email.send"`, maxName))
		}
	}
	for _, n := range p.names() {
		defined.Store(n, nil)
	}
	hook.SetFormerNames(p.name, p.former)
	p.destination = hook.NewDestination(p.defaultQueue)
	return p
}

// defaultQueue returns the Message.To that the type's defaults set, or "".
func (p *policy) defaultQueue() string {
	m := settle.Message{Type: p.name}
	for _, apply := range p.defaults {
		// Enqueue reports a failure. Here, a custom option may fail or panic only because m has no body.
		_ = panics.Call("a default option", func() error { return apply(&m) })
	}
	return m.To
}

func (p *policy) names() []string { return append([]string{p.name}, p.former...) }

// reject panics with a ConfigError. Definitions and routes are fixed in the program, so an invalid one
// fails when it starts.
func reject(name, setting, reason, fix string) {
	panic(&settle.ConfigError{Source: fmt.Sprintf("job %q", name), Setting: setting, Reason: reason, Fix: fix})
}

// defined has the names of all types in the program.
var defined sync.Map

// Defined reports whether this program defines a type with this name or former name. Message.Type
// can be any text, so check it before you use it as a metric label.
func Defined(name string) bool {
	_, ok := defined.Load(name)
	return ok
}
