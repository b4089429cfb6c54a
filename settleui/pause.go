package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/settlemq/settle/sqlq/control"
)

// sharedPause is the pause of a queue in the control table.
type sharedPause struct {
	Paused bool
	Until  time.Time // zero: until it is resumed
	Keys   int       // the number of single values that are paused

	Class, Text string // the state if it is not paused; empty if the workers are unknown
}

func pauseOf(q control.Queue) *sharedPause {
	return &sharedPause{Paused: q.Paused, Until: q.PausedUntil, Keys: len(q.KeyPauses)}
}

// pauseQueue pauses or resumes q: in all processes with shared control, and otherwise in this one.
func (h *handler) pauseQueue(r *http.Request, q queue, do string) error {
	shared := h.control() != nil && q.box == nil
	switch {
	case !shared && q.sub == nil:
		return inputError{fmt.Errorf("%s: this process does not consume the queue; to pause it in other processes, use app.New with a database, or set settleui.Options.Control", q.Name)}
	case !shared && r.PostFormValue("for")+r.PostFormValue("until") != "":
		return inputError{errors.New("a pause with an end time needs shared control; use app.New with a database, or set Runtime.Control")}
	case do == "pause" && !shared:
		ctx, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		_ = q.sub.Pause(ctx) // an error means that handlers still run, which the page shows
		h.logger().InfoContext(r.Context(), "subscription paused from web UI", "source", q.Name)
	case do == "resume" && q.sub != nil && (!shared || !q.sub.Status().SharedPause || q.sub.Status().PauseRequested):
		q.sub.Resume()
		h.logger().InfoContext(r.Context(), "subscription resumed from web UI", "source", q.Name)
	}
	if !shared {
		return nil
	}
	if q.sub == nil && q.jobs != nil && q.suffix != "" {
		// The consumers may name no schema, or run a release that ignores it.
		own, _ := h.control().Queue(r.Context(), control.Exactly(q.Label))
		if plain, _ := h.control().Queue(r.Context(), control.Exactly(q.jobs.Place().Queue)); !own.Known && plain.Known {
			return inputError{fmt.Errorf("no consumer has used the name %q; if its consumers use %q, change that on the Limits page", q.Label, plain.Name)}
		}
	}
	return h.pauseShared(r, q.Label, do)
}

// pauseShared pauses or resumes the queue with the given control name in all processes.
func (h *handler) pauseShared(r *http.Request, name, do string) error {
	ctx, cancel := context.WithTimeout(r.Context(), listTimeout)
	defer cancel()
	if do == "resume" {
		return h.logChange(ctx, h.control().Resume(ctx, control.Exactly(name)), "queue resumed in all processes from web UI", "queue", name)
	}
	until, err := pauseEnd(r)
	switch {
	case err != nil:
		return inputError{err}
	case until.IsZero():
		return h.logChange(ctx, h.control().Pause(ctx, control.Exactly(name)), "queue paused in all processes from web UI", "queue", name)
	}
	return h.logChange(ctx, h.control().ReplacePause(ctx, control.Exactly(name), until), "queue paused in all processes from web UI", "queue", name, "until", until)
}

// pauseEnd returns the end of the pause that the form asks for, or zero if it has none.
func pauseEnd(r *http.Request) (time.Time, error) {
	until := r.PostFormValue("until")
	length := r.PostFormValue("for")
	switch {
	case until != "" && length != "":
		return time.Time{}, errors.New("nothing was changed: the pause has both a length and an end; clear the end, or choose \"until resumed\" as the length")
	case until != "":
		end, err := time.Parse("2006-01-02T15:04", until)
		if err != nil || !end.After(time.Now()) {
			return end, fmt.Errorf("invalid end of the pause %q: enter a future time in UTC; it is now %s", cut(until, excerptSize), stamp(time.Now()))
		}
		return end, nil
	case length != "":
		d, err := time.ParseDuration(length)
		if err != nil || d <= 0 {
			return time.Time{}, fmt.Errorf("invalid length of the pause %q: enter a positive duration such as 30m", cut(length, excerptSize))
		}
		return time.Now().Add(d), nil
	}
	return time.Time{}, nil
}
