package outbox

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/throttle"
)

// voice tells the log of what may happen to a thousand records: a reason once, and then once a minute at
// most, with how many there were and one of them by its id.
type voice struct {
	log  *slog.Logger
	name string // of the outbox
	said throttle.Keyed
}

const (
	tellEvery  = time.Minute
	maxSayings = 200 // reasons; the others of a kind are told as one
)

// tell tells that n records met with something, one of which is given, for a reason that err has.
func (v *voice) tell(level slog.Level, what string, n int, one string, err error, more ...slog.Attr) {
	count, allow := v.said.Add(what+"\n"+reasonOf(err), n, throttle.Limits{Interval: tellEvery, MaxKeys: maxSayings, Overflow: what})
	if !allow {
		return
	}
	attrs := []slog.Attr{slog.String("outbox", v.name)}
	if one != "" {
		attrs = append(attrs, slog.Int("records", count), slog.String("record", one))
	}
	if err != nil {
		attrs = append(attrs, slog.Any("error", err))
	}
	var p *settle.PanicError
	if errors.As(err, &p) {
		attrs = append(attrs, slog.String("stack", string(p.Stack)))
	}
	v.log.LogAttrs(context.Background(), level, "outbox: "+what, append(attrs, more...)...)
}

// levelOf is how loud an error is told after which the same is tried again: somebody has to do something about a setting or a right.
func levelOf(err error) slog.Level {
	if setUp(err) {
		return slog.LevelError
	}
	return slog.LevelWarn
}

// particular finds what an error's text may have of one message: names and numbers.
var particular = regexp.MustCompile(`"[^"]*"|'[^']*'|[0-9a-f]{16,}|\d+`)

// reasonOf returns what is the same in the errors of all records that fail for one reason.
func reasonOf(err error) string {
	var r *settle.RefusedError
	if errors.As(err, &r) {
		return r.Reason
	}
	if err == nil {
		return ""
	}
	return particular.ReplaceAllString(err.Error(), "_")
}
