package clientlib

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar/log"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// Log lines and fields of the library.
const (
	sendErrorFormat      = "Received send error from server: [%v] : [%s]"
	discardedLine        = "Discarding corrupted message"
	consumerClosedLine   = "connection closed and send to connectClosedCh"
	dialFailedLine       = "Failed to connect to broker."
	handshakeFailedLine  = "Failed to perform initial handshake"
	connectRefusedFormat = "Failed to establish connection with broker: '%s'"

	consumerField = "name"
	topicField    = "topic"
	hostField     = "remote_addr"
	causeField    = "error"
	messageField  = "msgID"
)

// maxFailures is how many connection failures are remembered.
const maxFailures = 8

// Logger implements the library's log.Logger and log.Entry. It forwards lines at debug level, because
// package pulsar reports problems itself. It drops the library's own debug lines, which contain message
// bodies. It also detects events that the library reports only in its log.
type Logger struct {
	to          *slog.Logger
	redact      func(string) string
	shared      *logState
	onSendError func(error) // nil: not watched

	// From the fields of this entry.
	onClosed     func(topic string) // of the consumer that it is about; nil: none, or not watched
	onUnreadable func(id string)    // likewise
	topic        string             // of that consumer
	messageID    proto.Message      // of the message that it is about; may be nil
	host, cause  string
}

// logState is shared by all loggers derived from one NewLogger.
type logState struct {
	mu           sync.Mutex // guards the fields below
	onClosed     map[string]func(topic string)
	onUnreadable map[string]func(id string)
	failures     []connectFailure // the most recent
}

type connectFailure struct {
	at          time.Time
	host, cause string
}

// NewLogger returns a Logger that writes to the given logger. A broker's reason for rejecting a
// connection passes through redact, because it can quote the credentials.
func NewLogger(to *slog.Logger, redact func(string) string) *Logger {
	shared := &logState{onClosed: make(map[string]func(string)), onUnreadable: make(map[string]func(string))}
	return &Logger{to: to.With("by", "pulsar-client-go"), redact: redact, shared: shared}
}

// WatchConsumer calls closed when the broker closes the named consumer on a topic or partition, as it
// does when that is unloaded. Call it before subscribing, and [Logger.UnwatchConsumer] afterwards.
//
// Client gap: the library handles that event only while the consumer is idle, and a consumer that waits
// for the response to a request other than an ack is busy for the whole operation timeout. Delete this
// when all pending requests fail as soon as the consumer is closed.
func (l *Logger) WatchConsumer(name string, closed func(topic string)) {
	l.shared.mu.Lock()
	defer l.shared.mu.Unlock()
	l.shared.onClosed[name] = closed
}

// WatchUnreadable calls report with the ID of each message that the named consumer cannot read. Call it
// before subscribing, and [Logger.UnwatchConsumer] afterwards.
func (l *Logger) WatchUnreadable(name string, report func(id string)) {
	l.shared.mu.Lock()
	defer l.shared.mu.Unlock()
	l.shared.onUnreadable[name] = report
}

// invalidate moves a MessageIdData before the start of every topic, and returns its former position.
// It returns false if id is of another type.
func invalidate(id proto.Message) (position string, ok bool) {
	if id == nil {
		return "", false
	}
	m := id.ProtoReflect()
	ledger := m.Descriptor().Fields().ByName("ledgerId")
	entry := m.Descriptor().Fields().ByName("entryId")
	if ledger == nil || entry == nil {
		return "", false
	}
	position = fmt.Sprintf("%v:%v", m.Get(ledger), m.Get(entry))
	m.Set(ledger, protoreflect.ValueOfUint64(math.MaxUint64)) // the broker reads it as -1
	return position, true
}

// UnwatchConsumer undoes [Logger.WatchConsumer] and [Logger.WatchUnreadable].
func (l *Logger) UnwatchConsumer(name string) {
	l.shared.mu.Lock()
	defer l.shared.mu.Unlock()
	delete(l.shared.onClosed, name)
	delete(l.shared.onUnreadable, name)
}

// WithSendErrors returns a logger that calls report when the broker rejects a message.
//
// Client gap: the library only logs a rejection by topic policy, without naming the message, and the
// producer then gets no more confirmations. Delete this when the send callback receives the error.
func (l *Logger) WithSendErrors(report func(error)) *Logger {
	derived := *l
	derived.onSendError = report
	return &derived
}

// Explain adds to a connection error the hosts and causes that were logged since the given time. It
// returns other errors unchanged.
//
// Client gap: the error says only "connection error". Delete this when it wraps the cause.
func (l *Logger) Explain(err error, since time.Time) error {
	if err == nil || !strings.Contains(err.Error(), connectionError) {
		return err
	}
	l.shared.mu.Lock()
	defer l.shared.mu.Unlock()
	var causes []string
	for _, f := range l.shared.failures {
		if text := f.host + ": " + f.cause; !f.at.Before(since) && !slices.Contains(causes, text) {
			causes = append(causes, text)
		}
	}
	if len(causes) == 0 {
		return err
	}
	return fmt.Errorf("%w: %s; check that the broker's advertisedAddress is reachable from this process", err, strings.Join(causes, "; "))
}

func (l *Logger) recordFailure(cause string) {
	l.shared.mu.Lock()
	defer l.shared.mu.Unlock()
	if len(l.shared.failures) == maxFailures {
		l.shared.failures = slices.Delete(l.shared.failures, 0, 1)
	}
	l.shared.failures = append(l.shared.failures, connectFailure{time.Now(), l.host, cause})
}

func (l *Logger) with(fields map[string]any) *Logger {
	derived := *l
	args := make([]any, 0, 2*len(fields))
	for k, v := range fields {
		if k != "properties" { // user data
			args = append(args, k, fmt.Sprint(v))
		}
	}
	derived.to = l.to.With(args...)
	if host, ok := fields[hostField]; ok {
		derived.host = fmt.Sprint(host)
	}
	if cause, ok := fields[causeField]; ok {
		derived.cause = fmt.Sprint(cause)
	}
	if name, ok := fields[consumerField].(string); ok {
		derived.topic, _ = fields[topicField].(string)
		l.shared.mu.Lock()
		derived.onClosed = l.shared.onClosed[name]
		derived.onUnreadable = l.shared.onUnreadable[name]
		l.shared.mu.Unlock()
	}
	if id, ok := fields[messageField].(proto.Message); ok {
		derived.messageID = id
	}
	return &derived
}

func (l *Logger) forward(level string, args []any) {
	if l.to.Enabled(context.Background(), slog.LevelDebug) {
		l.to.Debug(fmt.Sprint(args...), "level", level)
	}
}

func (l *Logger) forwardf(level, format string, args []any) {
	if l.to.Enabled(context.Background(), slog.LevelDebug) {
		l.to.Debug(fmt.Sprintf(format, args...), "level", level)
	}
}

// The remaining methods implement log.Logger and log.Entry.

func (l *Logger) SubLogger(fields log.Fields) log.Logger { return l.with(fields) }
func (l *Logger) WithFields(fields log.Fields) log.Entry { return l.with(fields) }
func (l *Logger) WithError(err error) log.Entry          { return l.WithField(causeField, err) }
func (l *Logger) Debugf(string, ...any)                  {}
func (l *Logger) Info(args ...any)                       { l.forward("info", args) }
func (l *Logger) Infof(format string, args ...any)       { l.forwardf("info", format, args) }
func (l *Logger) Errorf(format string, args ...any)      { l.forwardf("error", format, args) }

func (l *Logger) WithField(name string, value any) log.Entry {
	return l.with(map[string]any{name: value})
}

// Debug is called for every message, so it must stay cheap.
func (l *Logger) Debug(args ...any) {
	if l.onClosed == nil || len(args) != 1 {
		return
	}
	if text, ok := args[0].(string); ok && text == consumerClosedLine {
		l.onClosed(l.topic)
	}
}

func (l *Logger) Warn(args ...any) {
	if len(args) == 1 && (args[0] == dialFailedLine || args[0] == handshakeFailedLine) {
		l.recordFailure(l.cause)
	}
	l.forward("warn", args)
}

func (l *Logger) Warnf(format string, args ...any) {
	if format == connectRefusedFormat && len(args) == 1 {
		cause := l.redact(fmt.Sprint(args[0]))
		l.recordFailure(cause)
		args = []any{cause}
	}
	l.forwardf("warn", format, args)
	if format == sendErrorFormat && len(args) == 2 && l.onSendError != nil {
		l.onSendError(&wire.ServerError{Code: fmt.Sprint(args[0]), Message: fmt.Sprint(args[1])})
	}
}

// Error keeps a message that a consumer cannot read unacknowledged.
//
// Client gap: the library always acks such a message. It first logs the ID that it then sends, so the
// logger can replace it with one that the broker ignores. Delete the special case when the ack is optional.
func (l *Logger) Error(args ...any) {
	if len(args) != 1 || args[0] != discardedLine {
		l.forward("error", args)
		return
	}
	switch position, kept := invalidate(l.messageID); {
	case !kept:
		l.to.Error("pulsar: client library discarded an unreadable message", "hint", pinHint)
	case l.onUnreadable != nil:
		l.onUnreadable(position)
	}
}
