package outbox

import (
	"log/slog"

	"github.com/settlemq/settle"
)

// logFailures logs the records of a batch that were not sent: one line per reason, with a count.
func (s *session) logFailures(records []*record) {
	type group struct {
		level slog.Level
		what  string
		first *record
		n     int
	}
	var all []*group
	known := make(map[string]*group)
	for _, r := range records {
		level, what := s.logLine(r)
		if what == "" {
			continue
		}
		key := what + reasonOf(r.verdict.Cause)
		t := known[key]
		if t == nil {
			t = &group{level: level, what: what, first: r}
			known[key] = t
			all = append(all, t)
		}
		t.n++
	}
	for _, t := range all {
		var attrs []slog.Attr
		if t.first.verdict.Action == settle.ActionDeadLetter {
			attrs = append(attrs, slog.String("hint", "fix the cause, then redrive them with settle dead redrive, the web UI or Box.SendAgain"))
		}
		s.Box.log.report(t.level, t.what, t.n, t.first.idText, t.first.verdict.Cause, attrs...)
		if t.first.verdict.Action == actionDefer {
			s.Box.emit(Event{Kind: EventHeld, Records: t.n, Err: t.first.verdict.Cause})
		}
	}
}

// logLine returns the log level and message for a record's verdict, or "" to log nothing.
func (s *session) logLine(r *record) (slog.Level, string) {
	verdict := r.verdict
	result := resultOf(r, verdict.Cause)
	rejected := result == resultRejected || result == resultMissing
	switch {
	case verdict.Action == settle.ActionDeadLetter:
		return slog.LevelError, "records dead-lettered"
	case verdict.Action == settle.ActionRetry && result == resultPanicked:
		return slog.LevelError, "publisher panicked; retrying later"
	case verdict.Action == settle.ActionRetry && (result == resultMissing || result == resultUnknownQueue):
		return slog.LevelError, "destination missing or forbidden; retrying later"
	case verdict.Action == settle.ActionRetry && verdict.Delay <= 0:
		return slog.LevelWarn, "broker did not accept some records; retrying later"
	case verdict.Action == actionDefer && rejected && !isConfigError(verdict.Cause) && !s.history.rejectsAll():
		return 0, "" // later tries show whether the record is at fault
	case verdict.Action == actionDefer && rejected:
		return slog.LevelError, "broker rejects every record; retrying"
	case verdict.Action == actionDefer && result == resultBusy:
		return slog.LevelWarn, "broker is not accepting records; retrying"
	}
	return 0, "" // logBlocked reports an unavailable broker
}
