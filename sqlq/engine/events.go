package engine

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/settlemq/settle"
)

// This file is about the events that a table has beside the library's: SQL of the user's in the place of an ack's. It runs behind
// a statement that keeps the row from others, and only if the row is still the delivery's, so it needs no fence.

// checkEvents refuses names that would be taken for others, and SQL that says nothing of the row.
func (t *Table) checkEvents(source string) error {
	for _, name := range slices.Sorted(maps.Keys(t.Events)) {
		reason, fix := "", ""
		switch texts := t.Events[name]; {
		case name == "" || strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '_' && r != '-' }):
			reason, fix = "invalid name for logs and metrics", "use letters, digits, _ and -"
		case librarysOwn(name):
			reason, fix = "the name is reserved for a built-in outcome", "use another name, or override the built-in SQL with Table.Statements"
		case len(texts) == 0:
			reason, fix = "has no statements", "add SQL that removes the row from the queue"
		case !slices.Contains(namesIn(texts[0]), "id"):
			reason, fix = "the first statement does not use :id", "add WHERE "+firstOf(t.ID, "id")+" = :id"
		}
		if reason != "" {
			return refuse(source, eventSetting(name), reason, fix)
		}
	}
	return nil
}

// eventSetting is how errors name the SQL of an event.
func eventSetting(name string) string { return fmt.Sprintf("Events[%q]", name) }

// librarysOwn reports whether a name is a word of the library's for what becomes of a delivery.
func librarysOwn(name string) bool {
	plain := func(s string) string { return strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(s)) }
	for a := settle.ActionAck; a <= settle.ActionEvent; a++ {
		if plain(a.String()) == plain(name) {
			return true
		}
	}
	return plain(name) == "retryafter" || plain(name) == "failed" // which is what metrics call a settlement that was none
}

// namesIn returns the names of the parameters in texts, sorted.
func namesIn(texts ...string) []string {
	var all []string
	for _, text := range texts {
		_, _ = replaceNames(text, func(name string) (string, error) {
			all = append(all, name)
			return "", nil
		})
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// prepareEvents has the database look at the SQL of events.
func (l *Layout) prepareEvents(ctx context.Context, db Execer, source string) error {
	for _, name := range slices.Sorted(maps.Keys(l.Events)) {
		for _, text := range l.Events[name] {
			args := make(Args)
			for _, arg := range namesIn(text) {
				args[arg] = nil
			}
			sql, values, err := Bind(l.d, text, args)
			if err != nil {
				return err
			}
			if err := l.takes(ctx, db, source, eventSetting(name), sql, values); err != nil {
				return err
			}
		}
	}
	return nil
}

// eventChecks are what a runtime asks about the arguments of each event, see [settle.Traits].
func (t *Table) eventChecks() map[string]func(settle.Args) error {
	all := make(map[string]func(settle.Args) error, len(t.Events))
	for name, texts := range t.Events {
		want := slices.DeleteFunc(namesIn(texts...), func(arg string) bool { return arg == "id" })
		all[name] = func(args settle.Args) error { return checkArgs(want, args) }
	}
	return all
}

func checkArgs(want []string, args settle.Args) error {
	for _, name := range slices.Sorted(maps.Keys(args)) {
		if !slices.Contains(want, name) {
			return fmt.Errorf("unknown argument :%s; the event's parameters are: %s", name, firstOf(strings.Join(prefixed(want), ", "), "none except :id"))
		}
		if _, err := driver.DefaultParameterConverter.ConvertValue(args[name]); err != nil {
			return fmt.Errorf("argument %q: %w", name, err)
		}
	}
	for _, name := range want {
		if _, given := args[name]; !given {
			return fmt.Errorf("missing argument :%s", name)
		}
	}
	return nil
}

var (
	errNothing = errors.New("the event's first statement changed no row")
	errStays   = errors.New("the event leaves the message in its queue, so it would be redelivered; delete the row, change its group or set ProcessedAt")
)

// applyOwn makes an event of the user's true of a row, and finds out whether the row was still the delivery's.
func (s *settler) applyOwn(ctx context.Context, ex Execer, j *job) (err error) {
	e, d := j.s.Verdict.Event, s.queue.db.Dialect
	texts, known := s.layout.Events[e.Name]
	if !known { // a runtime asks before
		return fmt.Errorf("%q: %w", e.Name, settle.ErrNoEvent)
	}
	args := Args{"id": d.Argument(j.row.id)}
	for name, v := range e.Args {
		if v, err = driver.DefaultParameterConverter.ConvertValue(v); err != nil {
			return err
		}
		args[name] = d.Argument(v)
	}
	if j.touched, err = s.sees(ctx, ex, s.texts.keep, j.row); err != nil || !j.touched {
		return err
	}
	for i, text := range texts {
		sql, values, err := Bind(d, text, args)
		if err != nil {
			return err
		}
		n, err := ex.Exec(s.bound(ctx), sql, values...)
		if err != nil {
			return err
		}
		if i == 0 && n == 0 {
			return &settle.RefusedError{Reason: "the SQL of " + eventSetting(e.Name), Err: errNothing}
		}
	}
	if stays, err := s.sees(ctx, ex, s.texts.stays, j.row); err != nil || !stays {
		return err
	}
	return &settle.RefusedError{Reason: "the SQL of " + eventSetting(e.Name), Err: errStays}
}
