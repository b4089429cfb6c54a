package settle

import (
	"errors"
	"fmt"
	"strings"
)

var (
	// ErrNoOutcome is the cause of a retry when the handler returned the zero Outcome.
	ErrNoOutcome = errors.New("settle: the handler returned no outcome")

	// ErrNoEvent is the cause of a retry when the handler returned an [Event] that the source does
	// not define, or invalid arguments for it.
	ErrNoEvent = errors.New("settle: unknown event or invalid event arguments")

	// ErrTooManyAttempts is the cause of a dead letter that arrived with an attempt number above
	// MaxAttempts and did not reach the handler. Crashes during earlier attempts lead to this,
	// unless Options.MaxCrashes is set.
	ErrTooManyAttempts = errors.New("settle: the message exceeded MaxAttempts")

	// ErrCrashed is the cause of a dead letter whose handler was running at several crashes in a row.
	// The message may not have caused them. See [Options].MaxCrashes.
	ErrCrashed = errors.New("settle: the message was running when its process crashed")

	// ErrInterrupted is the cause of a dead letter whose attempt limit is 1, and whose only run was cut
	// short by a shutdown, a crash or a lost lease. The handler may or may not have had its effect. See
	// [Options].MaxAttempts.
	ErrInterrupted = errors.New("settle: the message was interrupted, and an attempt limit of 1 allows no second start")

	// ErrNoDeadLetter reports that a message was not dead-lettered, because there is no destination. The
	// message stays in its queue. It is a [*RefusedError], so the runtime parks the delivery.
	ErrNoDeadLetter error = &RefusedError{Reason: "a subscription without a dead-letter queue", Err: noDeadLetterError{}}

	// ErrExpired is the cause of a drop when the message expired before a handler started. See
	// [Message].Expires.
	ErrExpired = errors.New("settle: the message has expired")

	// ErrDelayTooLong reports that a delay was shortened, because the message had to keep its position or
	// its transaction meanwhile.
	ErrDelayTooLong = errors.New("settle: the retry delay exceeds the maximum for this queue")

	// ErrNoDelay reports that the queue cannot store a delay, so the message can be retried immediately.
	ErrNoDelay = errors.New("settle: this queue does not support retry delays")

	// ErrLeaseLost reports that the delivery's lease (visibility timeout) or lock expired or was
	// taken by another consumer. The delivery was not settled.
	ErrLeaseLost = errors.New("settle: lease lost")

	// ErrSessionLost reports that the session of a delivery has ended. The broker redelivers the
	// message, unless the connection failed after the broker had applied the verdict.
	ErrSessionLost = errors.New("settle: session lost")

	// ErrCancelled reports that a message was cancelled while in flight. It is the cause of the
	// handler's context and of the resulting drop.
	ErrCancelled = errors.New("settle: the message was cancelled")

	// ErrDraining is the cause of a handler's context when Runtime.DrainTimeout has passed.
	ErrDraining = errors.New("settle: the drain deadline passed")

	// ErrTimeout is the cause of a handler's context when Options.Timeout has passed. ctx.Err() is
	// then context.DeadlineExceeded.
	ErrTimeout = errors.New("settle: the handler timed out")

	// ErrLimited is the cause of a release when a message was deferred by a shared limit. The
	// message did not reach a handler and spent no attempt.
	ErrLimited = errors.New("settle: a shared limit was reached")

	// ErrPermitLost is the cause of a handler's context when its permit for a shared concurrency
	// limit could not be renewed. If the handler then fails, no attempt is spent. A handler's
	// transaction is rolled back even if the handler returns an ack.
	ErrPermitLost = errors.New("settle: concurrency permit lost")

	// ErrUnroutable reports that a published message reached no queue. It is permanent.
	ErrUnroutable = errors.New("settle: the message could not be routed")

	// ErrBlocked reports that the caller's deadline passed while the broker was blocking
	// publishers, for example during a memory or disk alarm.
	ErrBlocked = errors.New("settle: the broker is blocked")

	// ErrUnconfirmed reports that a message may not have arrived, because its confirmation was lost
	// or another message sent with it was rejected. Publishing it again is safe but may cause a
	// duplicate.
	ErrUnconfirmed = errors.New("settle: the message was not confirmed")

	// ErrDuplicate reports that a message was not enqueued because another message holds its Unique
	// key. It is returned only if [Unique].Tell is set, and it is temporary. A queue table with
	// text ids also returns it, as a permanent error, for an ID that already exists.
	ErrDuplicate = errors.New("settle: a message with this unique key already exists")

	// ErrRunning is returned by a second call of Run.
	ErrRunning = errors.New("settle: Run was already called")
)

// ConfigError reports an invalid setting, or a server error that affects every message, such as a
// missing privilege, table, queue or column. At start, Run returns it immediately unless Transient is
// set. After a subscription has opened once, the runtime keeps reopening it with exponential
// backoff instead.
type ConfigError struct {
	Source  string // the configured object, such as `sqlq: table "jobs"`
	Setting string // the setting at fault, such as "MaxAttempts"
	Reason  string // why the setting is invalid
	Fix     string // how to fix it
	Err     error  // the underlying error, or nil
	// Transient reports that the error may be temporary, such as a connection limit. Run then retries
	// until StartTimeout.
	Transient bool
}

func (e *ConfigError) Error() string {
	var b strings.Builder
	b.WriteString(e.Source)
	if e.Setting != "" {
		b.WriteString(": ")
		b.WriteString(e.Setting)
	}
	b.WriteString(": ")
	b.WriteString(e.Reason)
	if e.Err != nil {
		b.WriteString(": ")
		b.WriteString(e.Err.Error())
	}
	if e.Fix != "" {
		b.WriteString("; ")
		b.WriteString(e.Fix)
	}
	return b.String()
}

func (e *ConfigError) Unwrap() error { return e.Err }

// DrainError reports that Run returned before all work had finished.
type DrainError struct {
	// Unfinished is the number of deliveries that were released because their handler or settlement
	// had not finished by the drain deadline.
	Unfinished int
}

func (e *DrainError) Error() string {
	return fmt.Sprintf("settle: %d deliveries were unfinished at the drain deadline and were released", e.Unfinished)
}

// PanicError is the cause of a retry when the handler panicked or called runtime.Goexit. Publish
// also returns it when a [PublishMiddleware] panics.
type PanicError struct {
	Value any    // the argument of panic; nil for Goexit
	Stack []byte // the stack trace; it is logged but not included in Error
	// Goexit is true when the handler called runtime.Goexit (as t.FailNow does).
	Goexit bool

	publishing bool
}

func (e *PanicError) Error() string {
	switch {
	case e.Goexit:
		return "settle: the handler called runtime.Goexit"
	case e.publishing:
		return fmt.Sprintf("settle: a PublishMiddleware or Publisher panicked: %v", e.Value)
	}
	return fmt.Sprintf("settle: the handler panicked: %v", e.Value)
}

// Unwrap returns the panic's value if it is an error.
func (e *PanicError) Unwrap() error {
	err, _ := e.Value.(error)
	return err
}

// Permanent marks err as an error that a retry cannot fix. [Backoff.Outcome] dead-letters such an
// error. A publisher or consumer that returns one will reject the same message again.
// Permanent(nil) returns nil.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return &permanentError{err}
}

// IsPermanent reports whether err, or an error it wraps, is marked by [Permanent].
func IsPermanent(err error) bool {
	return errors.As(err, new(*permanentError))
}

// RefusedError reports that the server rejected an operation on one message. Other messages and the
// session are not affected. A source returns it from Settle, or reports it in a [Notice] of kind
// [NoticeRefused]. The runtime parks the delivery immediately and retries the settlement with
// exponential backoff.
type RefusedError struct {
	// Reason names the constraint, column, limit or privilege that caused the rejection, with the
	// server's error code, such as `constraint "jobs_attempt_check"`. It contains no message data,
	// so it is the same for all messages that are rejected for one reason.
	Reason string
	// PutOff reports that the message was deferred in its queue without spending an attempt. It has
	// left this session and will be redelivered later.
	PutOff bool
	Err    error // the server's error
}

func (e *RefusedError) Error() string {
	if e.Err == nil {
		return "rejected by " + e.Reason
	}
	return "rejected by " + e.Reason + ": " + e.Err.Error()
}

func (e *RefusedError) Unwrap() error { return e.Err }

// IsRefused reports whether err is, or wraps, a [*RefusedError].
func IsRefused(err error) bool {
	if err == nil {
		return false
	}
	return errors.As(err, new(*RefusedError))
}

// noDeadLetterError is the Err of ErrNoDeadLetter. It makes a copy of that error match too, such as one
// with PutOff.
type noDeadLetterError struct{}

func (noDeadLetterError) Error() string {
	return "the message stays in its queue; set Options.DeadLetter to a queue, " +
		"or to settle.NoDeadLetter to drop such messages or to use the dead-letter exchange of a RabbitMQ policy"
}

func (noDeadLetterError) Is(target error) bool { return target == ErrNoDeadLetter }

type permanentError struct{ error }

func (e *permanentError) Unwrap() error { return e.error }

// isOwnershipLost reports whether err means that the session no longer owns the delivery.
func isOwnershipLost(err error) bool {
	return errors.Is(err, ErrLeaseLost) || errors.Is(err, ErrSessionLost)
}

// wrapAs returns an error that matches both kind and err. err may be nil.
func wrapAs(kind, err error) error {
	switch {
	case err == nil:
		return kind
	case errors.Is(err, kind):
		return err
	default:
		return fmt.Errorf("%w: %w", kind, err)
	}
}
