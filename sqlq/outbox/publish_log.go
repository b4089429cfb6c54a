package outbox

import (
	"log/slog"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/outbox/internal/dispatch"
)

// reportFailures logs the records that were not sent: one line per reason, with a count. It also reports an
// outage to the observer and the runtime.
func (s *session) reportFailures(records []*record) {
	type group struct {
		level slog.Level
		what  string
		first *record
		n     int
	}
	var all []*group
	known := make(map[string]*group)
	for _, r := range records {
		if r.verdict.Cause == nil {
			continue
		}
		level, what := logLine(r)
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
		v := t.first.entry.Verdict
		if v.Outage {
			s.health.setSending(s.publisherFailure(v.Err))
		}
		if t.what == "" {
			continue
		}
		var attrs []slog.Attr
		if t.first.verdict.Action == settle.ActionDeadLetter {
			attrs = append(attrs, slog.String("hint", "fix the cause, then redrive them with settle dead redrive, the web UI or Box.Redrive"))
		}
		s.Box.log.report(t.level, t.what, t.n, t.first.idText, t.first.verdict.Cause, attrs...)
		if v.Outage {
			if v.Kind.Unanswered() {
				s.outageLogged.Store(true)
			}
			s.Box.emit(Event{Kind: EventHeld, Records: t.n, Err: t.first.verdict.Cause})
		}
	}
}

// logLine returns the log level and message for a record's verdict, or "" to log nothing.
func logLine(r *record) (slog.Level, string) {
	v := r.entry.Verdict
	denied := v.Kind == dispatch.Missing || v.Kind == dispatch.Misconfigured || v.Kind == dispatch.UnknownQueue
	switch {
	case r.verdict.Action == settle.ActionDeadLetter:
		return slog.LevelError, "records dead-lettered"
	case v.Kind == dispatch.Panicked:
		return slog.LevelError, "publisher panicked; retrying later"
	case v.Action == dispatch.Park && denied:
		return slog.LevelError, "destination missing or forbidden; retrying later"
	case v.Action == dispatch.Park:
		return slog.LevelWarn, "broker did not accept some records; retrying later"
	case v.Err == nil:
		return slog.LevelWarn, "destination is slow; retrying later"
	case !v.Outage, v.Lone && (v.Kind == dispatch.Rejected || v.Kind == dispatch.Missing):
		return 0, "" // later tries show whether the record is at fault
	case denied, v.Kind == dispatch.Rejected:
		return slog.LevelError, "broker rejects every record; retrying"
	case v.Kind == dispatch.Busy:
		return slog.LevelWarn, "broker is not accepting records; retrying"
	case isConfigError(v.Err):
		return slog.LevelError, "publishing blocked by a configuration error; retrying"
	}
	return slog.LevelWarn, "broker unavailable; retrying"
}
