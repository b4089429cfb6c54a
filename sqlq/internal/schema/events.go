package schema

import (
	"context"
	sqldriver "database/sql/driver"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/driver"
)

// This file handles custom events: user SQL that runs in place of an ack. The SQL runs after a
// statement that locks the row, and only if the delivery still owns the row, so it needs no fence.

// checkEvents rejects ambiguous event names and SQL that does not refer to the row.
func (t *Table) checkEvents(source string) error {
	for _, name := range slices.Sorted(maps.Keys(t.Events)) {
		reason := ""
		fix := ""
		switch texts := t.Events[name]; {
		case name == "" || strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '_' && r != '-' }):
			reason = "invalid name for logs and metrics"
			fix = "use letters, digits, _ and -"
		case isBuiltinOutcome(name):
			reason = "the name is reserved for a built-in outcome"
			fix = "use another name, or override the built-in SQL with Table.Statements"
		case len(texts) == 0:
			reason = "has no statements"
			fix = "add SQL that removes the row from the queue"
		case !slices.Contains(namesIn(texts[0]), "id"):
			reason = "the first statement does not use :id"
			fix = "add WHERE " + FirstOf(t.ID, "id") + " = :id"
		}
		if reason != "" {
			return ConfigError(source, EventSetting(name), reason, fix)
		}
	}
	return nil
}

// EventSetting returns the name that errors use for an event's SQL.
func EventSetting(name string) string { return fmt.Sprintf("Events[%q]", name) }

// isBuiltinOutcome reports whether name is reserved for a built-in outcome.
func isBuiltinOutcome(name string) bool {
	plain := func(s string) string { return strings.ToLower(strings.NewReplacer("-", "", "_", "").Replace(s)) }
	for a := settle.ActionAck; a <= settle.ActionEvent; a++ {
		if plain(a.String()) == plain(name) {
			return true
		}
	}
	return plain(name) == "retryafter" || plain(name) == "failed" // a value of the outcome label in metrics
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

// prepareEvents has the database validate the SQL of custom events.
func (l *Layout) prepareEvents(ctx context.Context, db driver.Execer, source string) error {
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
			if err := l.prepareCustom(ctx, db, source, EventSetting(name), sql, values); err != nil {
				return err
			}
		}
	}
	return nil
}

// EventChecks returns the argument validator of each custom event. See [settle.Traits].
func EventChecks(t *Table) map[string]func(settle.Args) error {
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
			return fmt.Errorf("unknown argument :%s; the event's parameters are: %s", name, FirstOf(strings.Join(prefixed(want), ", "), "none except :id"))
		}
		if _, err := sqldriver.DefaultParameterConverter.ConvertValue(args[name]); err != nil {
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
