package settleui

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/userinput"
	"github.com/settlemq/settle/sqlq/control"
)

// This file lists, pauses and resumes single keys, job types and header values.

// pausedKey is the row of one paused value.
type pausedKey struct {
	Scope   string
	Until   time.Time // zero: until it is resumed
	Address string    // empty if its key is hidden

	Unmatched bool
	stored    control.KeyPause
}

// findPauses returns the paused values of q that match a search. As in findLimits, a search finds no hidden key.
func (v visibility) findPauses(q control.Queue, search string) (rows []pausedKey) {
	for _, p := range q.KeyPauses {
		at := address{View: "limits", Queue: q.Name, Limit: true, By: string(p.By), Key: p.Key}.String()
		sees := v.limitKeys(p.By)
		if search != "" && (!sees || !matchesSearch(p.Key, search)) {
			continue
		}
		shown := control.Limit{By: p.By, Key: p.Key}
		if !sees {
			shown.Key = hiddenText
			at = ""
		}
		rows = append(rows, pausedKey{Scope: limitRow{Limit: shown}.Scope(), Until: p.Until, Address: at, stored: p})
	}
	return rows
}

// readPauseInput returns the value that the pause form selects. It is zero for the whole queue.
func readPauseInput(r *http.Request) limitInput {
	return limitInput{
		By: r.PostFormValue("field"), Header: strings.TrimSpace(r.PostFormValue("header")),
		Key: r.PostFormValue("value"), Confirmed: r.PostFormValue("confirmed"),
	}
}

// pauseLabels are the labels of the pause form's fields.
var pauseLabels = userinput.LimitNames{By: `"Pause"`, Key: `"Value"`}

// pauseKey applies a pause form that selects one value.
func (h *handler) pauseKey(ctx context.Context, r *http.Request, queue string, in limitInput) error {
	p := control.KeyPause{By: control.By(in.By), Key: in.Key}
	if in.By == "header" {
		p.By = control.ByHeader(in.Header)
	}
	var err error
	p.Until, err = pauseEnd(r)
	switch {
	case err != nil:
		return inputError{err}
	case in.By == "" || in.Key == "" || (in.By == "header") != (in.Header != ""):
		return inputError{errors.New("nothing was changed: to pause one value, choose its field and enter the value; only a header takes a header name")}
	case !h.sees.limitKeys(p.By):
		return h.sees.deny("pausing one value")
	}
	if err := in.checkSpaces(); err != nil {
		return err
	}
	err = h.control().ReplaceKeyPause(ctx, control.Exactly(queue), p)
	if _, invalid := errors.AsType[*settle.ConfigError](err); invalid {
		return inputError{fmt.Errorf("the value was not paused: %w", pauseLabels.Reword(err))}
	}
	attrs := []any{"queue", queue, "by", string(p.By), "key", p.Key}
	if !p.Until.IsZero() {
		attrs = append(attrs, "until", p.Until)
	}
	return h.logChange(ctx, err, "value paused in all processes from web UI", attrs...)
}

// resumeKey resumes the value of the address.
func (h *handler) resumeKey(ctx context.Context, at address) error {
	err := h.control().ResumeKey(ctx, control.Exactly(at.Queue), control.By(at.By), at.Key)
	if _, invalid := errors.AsType[*settle.ConfigError](err); invalid {
		return inputError{err}
	}
	return h.logChange(ctx, err, "value resumed in all processes from web UI", "queue", at.Queue, "by", at.By, "key", at.Key)
}
