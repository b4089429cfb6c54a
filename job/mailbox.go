package job

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/workflow"
)

// ErrMailboxFull reports that a job has about 10,000 unread messages in a mailbox.
var ErrMailboxFull = workflow.ErrMailboxFull

// Mailbox is a [Signal] that repeats: a job receives any number of messages of type T, such as those of a chat. Create
// it with [DefineMailbox], and pass it to [Router.Use] in the workers. It is safe for concurrent use.
//
// Each message is received once, and messages that commit in turn are received in turn.
type Mailbox[T any] struct{ topic[T] }

// DefineMailbox is like [DefineSignal] for a mailbox. No signal may have the same name.
func DefineMailbox[T any](name string) *Mailbox[T] {
	return &Mailbox[T]{newTopic[T]("DefineMailbox", steplog.Topic{Name: name, Mailbox: true})}
}

// Send adds a message to the mailbox of the job with the given id. It is like [Signal.Send], but equal values are
// separate messages. To make a retry harmless, pass [UniqueFor] with the event's id; no other option applies.
// Send returns a permanent [ErrMailboxFull] while the job has too many unread messages.
func (m *Mailbox[T]) Send(ctx context.Context, to settle.Publisher, id string, value T, options ...Option) error {
	var set settle.Message
	err := applyOptions(&set, time.Now(), nil, options)
	unique := settle.Unique{Key: set.Unique.Key, For: set.Unique.For, Tell: set.Unique.Tell}
	if err == nil && (!reflect.DeepEqual(set, settle.Message{Unique: unique}) || unique.Key != "" && unique.For == 0) {
		err = errors.New("a message accepts only the options UniqueFor and ReportDuplicate; remove the others")
	}
	if err != nil {
		return settle.Permanent(fmt.Errorf("job: mailbox %q: %w", m.Name(), err))
	}
	return m.send(ctx, workflow.Sender{To: to, Unique: unique}, id, value)
}

// Receive waits for the next message, and returns it. received is false if the timeout has passed; later messages are
// kept for the next call. Receive is [First] with this mailbox alone, so name is that of a step. Call it in a [Loop],
// whose iterations may repeat the name.
func (m *Mailbox[T]) Receive(ctx context.Context, name string, timeout time.Duration) (value T, received bool, err error) {
	return m.receive(ctx, name, steplog.First, timeout)
}
