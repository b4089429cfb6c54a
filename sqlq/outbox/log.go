package outbox

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"regexp"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/util/logs"
	"github.com/settlemq/settle/internal/util/throttle"
	"github.com/settlemq/settle/sqlq/internal/database"
)

// throttledLog logs problems that can affect many records. It logs each reason at most once a minute, with
// the number of records and the id of one. Each Box has one.
type throttledLog struct {
	logger *slog.Logger
	name   string // the outbox's name
	seen   throttle.Keyed
}

const (
	logInterval   = time.Minute
	maxLogReasons = 200 // further reasons are grouped by their log message
)

// report logs that n records failed with err. id names one of them, and may be empty.
func (v *throttledLog) report(level slog.Level, message string, n int, id string, err error, more ...slog.Attr) {
	count, allow := v.seen.Add(message+"\n"+reasonOf(err), n, throttle.Limits{Interval: logInterval, MaxKeys: maxLogReasons, Overflow: message})
	if !allow {
		return
	}
	attrs := []slog.Attr{slog.String("outbox", v.name)}
	if id != "" {
		attrs = append(attrs, slog.Int("records", count), slog.String("record", id))
	}
	if err != nil {
		attrs = append(attrs, slog.Any("error", err))
	}
	if p, ok := errors.AsType[*settle.PanicError](err); ok {
		attrs = append(attrs, slog.String("stack", string(p.Stack)))
	}
	v.logger.LogAttrs(context.Background(), level, "outbox: "+message, append(attrs, more...)...)
}

// levelOf returns the log level for an error that is retried. A configuration error needs an
// operator.
func levelOf(err error) slog.Level {
	if isConfigError(err) {
		return slog.LevelError
	}
	return slog.LevelWarn
}

// variableText matches the parts of an error text that vary between messages: names and numbers.
var variableText = regexp.MustCompile(`"[^"]*"|'[^']*'|[0-9a-f]{16,}|\d+`)

// reasonOf returns a key that is equal for errors with the same cause.
func reasonOf(err error) string {
	if r, ok := errors.AsType[*settle.RefusedError](err); ok {
		return r.Reason
	}
	if err == nil {
		return ""
	}
	return variableText.ReplaceAllString(err.Error(), "_")
}

// operation names work on many records under ctx, for the log of its fallbacks.
func (b *Box) operation(ctx context.Context, name string) database.Operation {
	return database.Operation{DB: b.db, Name: name, Table: b.table.Name, Logger: cmp.Or(b.ownLogger, logs.Of(ctx))}
}
