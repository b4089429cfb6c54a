package pulsar

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/apache/pulsar-client-go/pulsar/log"
)

// This file takes what the client library says.
//
// Its lines go to our logger at debug level: what a person may have to act on we
// say ourselves, once and with what to do. Its own debug lines go nowhere, as
// they hold bodies.
//
// One thing the library tells in its log and nowhere else in time: that the
// broker has closed one consumer, as it does when a topic is unloaded, while the connection
// lives. The library notices by itself only when its consumer is idle, and a
// consumer that waits for the answer to an acknowledgement, which will not come any more,
// is busy for the whole operation timeout. Should the words change, that is how
// long the loss goes unnoticed, and nothing else is different.

// The other thing a person has to know of is a message that the library throws away, as
// it does with what it cannot read.

// clientLog implements the library's Logger and Entry.
type clientLog struct {
	to    *slog.Logger
	heard *heard
	about *consumer // what the lines are about, if that is known
	// refused is told when the library says that the broker has refused a
	// message; nil: nobody is.
	refused func(error)
	redact  func(string) string // removes the secret from a reply to a handshake; nil: there is none
	host    string              // of the connection that the lines are about
	cause   string              // the error that they are about
}

// heard is what is known from the log: consumers by their names, and why connections failed.
type heard struct {
	mu     sync.Mutex // guards what follows
	byName map[string]*consumer
	broken []brokenDial // the last few
}

// brokenDial is a connection that the library did not get.
type brokenDial struct {
	at          time.Time
	host, cause string
}

// maxBroken bounds how many of them are kept.
const maxBroken = 8

// note keeps why there was no connection.
func (l *clientLog) note(cause string) {
	l.heard.mu.Lock()
	defer l.heard.mu.Unlock()
	if len(l.heard.broken) == maxBroken {
		l.heard.broken = slices.Delete(l.heard.broken, 0, 1)
	}
	l.heard.broken = append(l.heard.broken, brokenDial{time.Now(), l.host, cause})
}

// explain adds to an error of the library, which tells neither host nor cause, what it has
// logged of both since then.
func (l *clientLog) explain(err error, since time.Time) error {
	if err == nil || !unconnected(err) {
		return err
	}
	l.heard.mu.Lock()
	defer l.heard.mu.Unlock()
	var why []string
	for _, b := range l.heard.broken {
		if text := b.host + ": " + b.cause; !b.at.Before(since) && !slices.Contains(why, text) {
			why = append(why, text)
		}
	}
	if len(why) == 0 {
		return err
	}
	return fmt.Errorf("%w: %s; check that the broker's advertisedAddress is reachable from this process", err, strings.Join(why, "; "))
}

func newClientLog(to *slog.Logger) *clientLog {
	return &clientLog{to: to.With("by", "pulsar-client-go"), heard: &heard{byName: make(map[string]*consumer)}}
}

// listen has c told when the library says that c was closed. forget ends that.
func (l *clientLog) listen(c *consumer) {
	l.heard.mu.Lock()
	defer l.heard.mu.Unlock()
	l.heard.byName[c.name] = c
}

func (l *clientLog) forget(c *consumer) {
	l.heard.mu.Lock()
	defer l.heard.mu.Unlock()
	delete(l.heard.byName, c.name)
}

func (l *clientLog) with(fields map[string]any) *clientLog {
	made := *l
	args := make([]any, 0, 2*len(fields))
	for k, v := range fields {
		if k == "properties" {
			continue // the user's
		}
		args = append(args, k, fmt.Sprint(v))
	}
	made.to = l.to.With(args...)
	if host, ok := fields[hostField]; ok {
		made.host = fmt.Sprint(host)
	}
	if cause, ok := fields[causeField]; ok {
		made.cause = fmt.Sprint(cause)
	}
	if name, ok := fields[consumerField].(string); ok {
		l.heard.mu.Lock()
		made.about = l.heard.byName[name]
		l.heard.mu.Unlock()
	}
	return &made
}

func (l *clientLog) SubLogger(fields log.Fields) log.Logger { return l.with(fields) }
func (l *clientLog) WithFields(fields log.Fields) log.Entry { return l.with(fields) }
func (l *clientLog) WithError(err error) log.Entry          { return l.with(map[string]any{causeField: err}) }

func (l *clientLog) WithField(name string, value any) log.Entry {
	return l.with(map[string]any{name: value})
}

func (l *clientLog) say(level string, args []any) {
	if l.to.Enabled(context.Background(), slog.LevelDebug) {
		l.to.Debug(fmt.Sprint(args...), "level", level)
	}
}

func (l *clientLog) sayf(level, format string, args []any) {
	if l.to.Enabled(context.Background(), slog.LevelDebug) {
		l.to.Debug(fmt.Sprintf(format, args...), "level", level)
	}
}

// Debug implements the library's Logger. It is called for every message.
func (l *clientLog) Debug(args ...any) {
	if l.about == nil || len(args) != 1 {
		return
	}
	if text, ok := args[0].(string); ok && text == closedByBroker {
		l.about.lose(errCutOff)
	}
}

func (l *clientLog) Debugf(string, ...any) {}

func (l *clientLog) Info(args ...any) { l.say("info", args) }

func (l *clientLog) Warn(args ...any) {
	if len(args) == 1 && (args[0] == notDialed || args[0] == noHandshake) {
		l.note(l.cause)
	}
	l.say("warn", args)
}

func (l *clientLog) Warnf(format string, args ...any) {
	if format == notTaken && len(args) == 1 && l.redact != nil {
		args = []any{l.redact(fmt.Sprint(args[0]))}
	}
	l.sayf("warn", format, args)
	if l.refused != nil && format == refusedSend && len(args) == 2 {
		err := fmt.Errorf(serverError+"%v: %v", args...)
		if classify(err, toProduce).kind != isAway { // else the library closes the connection, and all is sent again
			l.refused(err)
		}
	}
	if format == notTaken && len(args) == 1 {
		l.note(fmt.Sprint(args[0]))
	}
}

func (l *clientLog) Error(args ...any) {
	if len(args) == 1 && args[0] == discarded {
		l.to.Error("pulsar: client library discarded an unreadable message",
			"hint", "it is corrupt, or unbatched with no body and no properties; have its producer set a body or a property")
		return
	}
	l.say("error", args)
}

func (l *clientLog) Infof(format string, args ...any)  { l.sayf("info", format, args) }
func (l *clientLog) Errorf(format string, args ...any) { l.sayf("error", format, args) }
