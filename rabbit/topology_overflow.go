package rabbit

import (
	"errors"
	"fmt"
	"strings"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/settlemq/settle"
)

// This file keeps a bounded queue from discarding confirmed messages, unless the program chose that.

const overflowArgument = "x-overflow"

// overflow returns q.Overflow or its default. It is zero for a queue without a limit.
func (q *Queue) overflow() Overflow {
	switch {
	case q.Overflow != 0 || q.MaxLength == 0 && q.MaxBytes == 0:
		return q.Overflow
	case q.DeadLetter != nil, q.exclusive: // one slow subscriber must not fail every broadcast
		return DropHead
	}
	return RejectPublish
}

// lacksOverflow reports whether err rejects a declaration because the queue exists without
// x-overflow. With a long queue name, the reply ends before the current value.
func lacksOverflow(err error) bool {
	var reply *amqp.Error
	return errors.As(err, &reply) && strings.Contains(reply.Reason, "inequivalent arg '"+overflowArgument+"'") &&
		(strings.HasSuffix(reply.Reason, "current is none") || strings.HasSuffix(reply.Reason, "..."))
}

// dropHeadError is the error for an existing queue that drops messages where its declaration rejects
// them. cause may be nil.
func dropHeadError(source, queue string, cause error) error {
	return &settle.ConfigError{
		Source: source, Setting: overflowArgument, Err: cause,
		Reason: fmt.Sprintf("queue %q exists without x-overflow reject-publish, so it drops its oldest message when it is full", queue),
		Fix:    "set Overflow: rabbit.DropHead to keep the queue as it is; or drain and delete it, so that it is declared with RejectPublish",
	}
}

// checkOverflow rejects a queue that UseExisting has found, if it drops messages and the source's
// Settings would have declared one that does not.
func (s *settings) checkOverflow(f *queueInfo) error {
	wanted := s.queueSettings.overflow()
	if wanted == 0 || wanted == DropHead || f.truncated || f.dropHeadLimit() == "" || s.queueSettings.Overflow == 0 && f.deadLetter != nil {
		return nil
	}
	return dropHeadError(s.name(), s.queue, nil)
}
