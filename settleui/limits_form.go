package settleui

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/internal/ops/userinput"
	"github.com/settlemq/settle/sqlq/control"
)

// This file has the form that sets or edits a limit.

// limitInput is the content of the form that sets a limit. Effect is "exempt", or else "limit" or empty.
type limitInput struct {
	Effect, By, Header, Key string
	userinput.Amounts
	Confirmed string // a key whose outer spaces the operator has confirmed
}

// limitLabels are the labels of the form's fields.
var limitLabels = userinput.LimitNames{By: `"Applies to"`, Key: `"Only this value"`, Concurrency: `"Concurrency"`, Rate: `"Rate per second"`, Burst: `"Burst"`}

var errOuterSpaces = errors.New("nothing was changed: the value has outer spaces")

func inputOf(l control.Limit) limitInput {
	in := limitInput{By: string(l.By), Key: l.Key, Amounts: userinput.AmountsOf(l)}
	if name, ok := headerOf(l.By); ok {
		in.By = "header"
		in.Header = name
	}
	if isExemption(l) {
		in.Effect = "exempt"
	}
	return in
}

func readLimitInput(r *http.Request) limitInput {
	field := func(name string) string { return strings.TrimSpace(r.PostFormValue(name)) }
	amounts := userinput.Amounts{Concurrency: field("concurrency"), Rate: field("rate"), Burst: field("burst")}
	return limitInput{field("effect"), field("by"), field("header"), r.PostFormValue("key"), amounts, r.PostFormValue("confirmed")}
}

// limit parses the form. Package control validates the combination of the values.
func (in limitInput) limit() (control.Limit, error) {
	l := control.Limit{By: control.By(in.By), Key: in.Key}
	if (in.By == "header") != (in.Header != "") {
		return l, errors.New("a limit for each value of a header needs a header name, and other limits take none")
	}
	if in.By == "header" {
		l.By = control.ByHeader(in.Header)
	}
	l, err := in.Parse(l)
	if err != nil {
		return l, fmt.Errorf("the limit was not set: %w", err)
	}
	return l, in.checkEffect(l)
}

// checkEffect returns an error if the parsed limit would not have the effect that the operator chose.
func (in limitInput) checkEffect(l control.Limit) error {
	switch in.Effect {
	case "", "limit":
		if isExemption(l) {
			return errors.New("the limit was not set: enter a concurrency, a rate or both, or choose to exempt one value")
		}
	case "exempt":
		if l.Key == "" {
			return errors.New("nothing was changed: an exemption needs the value to exempt; to lift a general limit, remove it")
		}
		if !isExemption(l) || l.Burst > 0 {
			return errors.New("nothing was changed: an exemption has no concurrency, rate or burst; clear them, or choose to limit")
		}
	default:
		return fmt.Errorf("unknown effect %q: use limit or exempt", cut(in.Effect, excerptSize))
	}
	return nil
}

// checkSpaces returns an error if the key has outer spaces that the operator has not confirmed.
func (in limitInput) checkSpaces() error {
	if search.Trim(in.Key) == in.Key || in.Confirmed == in.Key {
		return nil
	}
	return inputError{fmt.Errorf("%w, so %q would not apply to %q; remove them, or confirm that they belong to it",
		errOuterSpaces, cut(in.Key, excerptSize), cut(search.Trim(in.Key), excerptSize))}
}

// setLimit applies the form. If the address names a limit, the form edits it, and another key moves it.
func (h *handler) setLimit(ctx context.Context, at address, in limitInput) error {
	l, err := in.limit()
	switch {
	case err != nil:
		return inputError{err}
	case l.Key != "" && !h.sees.limitKeys(l.By): // its use would show whether the key exists
		return h.sees.deny("a limit for one value")
	}
	if err := in.checkSpaces(); err != nil && !at.namesLimit(l) {
		return err
	}
	moves := at.Limit && !at.namesLimit(l)
	shared, err := h.control().Queue(ctx, control.Exactly(at.Queue))
	if err == nil && moves {
		err = checkMove(at, l, shared.Limits)
	}
	if err := cmp.Or(err, in.checkLosses(l, shared.Limits)); err != nil {
		return err
	}
	err = h.control().SetLimit(ctx, control.Exactly(at.Queue), l)
	if _, invalid := errors.AsType[*settle.ConfigError](err); invalid {
		return inputError{fmt.Errorf("the limit was not set: %w", limitLabels.Reword(err))}
	}
	err = h.logChange(ctx, err, "limit set from web UI", "queue", at.Queue, "by", string(l.By), "key", l.Key,
		"concurrency", l.Concurrency, "rate", l.Rate, "burst", l.Burst)
	if err != nil || !moves {
		return err
	}
	if err := h.removeLimit(ctx, at); err != nil && !errors.Is(err, control.ErrNoLimit) {
		return fmt.Errorf("the limit for the new value was set, but the previous one remains; remove it: %w", err)
	}
	return nil
}

// checkMove returns an error if moving the limit of the address to l would lift or replace the limit of other values.
func checkMove(at address, l control.Limit, all []control.Limit) error {
	if string(l.By) != at.By || l.Key == "" || at.Key == "" {
		return inputError{errors.New("nothing was changed: an edit can move a limit only from one value to another; set a new limit instead")}
	}
	if slices.ContainsFunc(all, func(other control.Limit) bool { return other.By == l.By && other.Key == l.Key }) {
		return inputError{fmt.Errorf("nothing was changed: %q already has a limit; edit that one", cut(l.Key, excerptSize))}
	}
	return nil
}

// checkLosses rejects l if an empty field of its form would lift a part of the limit that applies now.
func (in limitInput) checkLosses(l control.Limit, all []control.Limit) error {
	losses, replaced := in.Losses(l, all)
	if len(losses) == 0 || in.Effect == "exempt" {
		return nil
	}
	var fixes []string
	for _, lost := range losses {
		fixes = append(fixes, fmt.Sprintf("enter the %s %s to keep it, or none to lift it", lost.Name, lost.Value))
	}
	return inputError{fmt.Errorf("the limit was not set: an empty field has a value in the limit that applies now (%s); %s", replaced, strings.Join(fixes, "; "))}
}
