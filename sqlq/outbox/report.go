package outbox

import (
	"log/slog"

	"github.com/settlemq/settle"
)

// report tells the log what the publisher did not take of a batch: each reason once, with a count.
func (s *sending) report(records []*record) {
	type trouble struct {
		level slog.Level
		what  string
		first *record
		n     int
	}
	var all []*trouble
	known := make(map[string]*trouble)
	for _, r := range records {
		level, what := s.troubled(r)
		if what == "" {
			continue
		}
		key := what + reasonOf(r.verdict.Cause)
		t := known[key]
		if t == nil {
			t = &trouble{level: level, what: what, first: r}
			known[key], all = t, append(all, t)
		}
		t.n++
	}
	for _, t := range all {
		var attrs []slog.Attr
		if t.first.verdict.Action == settle.ActionDeadLetter {
			attrs = append(attrs, slog.String("hint", "fix the cause, then redrive them with Box.SendAgain"))
		}
		s.Box.voice.tell(t.level, t.what, t.n, t.first.text, t.first.verdict.Cause, attrs...)
		if t.first.verdict.Action == putOff {
			s.Box.tell(Event{Kind: EventHeld, Records: t.n, Err: t.first.verdict.Cause})
		}
	}
}

// troubled says what the log is told of a record; empty: nothing.
func (s *sending) troubled(r *record) (slog.Level, string) {
	v := r.verdict
	switch {
	case v.Action == settle.ActionDeadLetter:
		return slog.LevelError, "records dead-lettered"
	case v.Action == settle.ActionRetry && answerOf(v.Cause) == panicked:
		return slog.LevelError, "publisher panicked; retrying later"
	case v.Action == settle.ActionRetry && v.Delay <= 0:
		return slog.LevelWarn, "broker did not accept some records; retrying later"
	case v.Action == putOff && answerOf(v.Cause) == refused && !setUp(v.Cause) && !s.standing.all():
		return 0, "" // the next tries tell
	case v.Action == putOff && answerOf(v.Cause) == refused:
		return slog.LevelError, "broker rejects every record; retrying"
	case v.Action == putOff && answerOf(v.Cause) == notNow:
		return slog.LevelWarn, "broker is not accepting records; retrying"
	}
	return 0, "" // what is to be told of a broker that is away stands elsewhere
}
