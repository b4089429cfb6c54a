package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/search"
	"github.com/settlemq/settle/internal/ops/userinput"
	"github.com/settlemq/settle/internal/ops/waiting"
	"github.com/settlemq/settle/sqlq/control"
)

func (s *shell) limitsCommand() *cli.Command {
	limitFlags := func(more ...cli.Flag) []cli.Flag {
		return append([]cli.Flag{
			&cli.StringFlag{Name: "by", Usage: "one limit per value of `FIELD`: key, type or header:NAME (default: one for the whole queue)"},
			&cli.StringFlag{Name: "key", Usage: "with -by: the limit of this one `VALUE`, which replaces the general limit"},
			dryRunFlag(),
		}, more...)
	}
	return s.command("limits", "show and change the concurrency and rate limits that all processes share", "", s.limitsList, nil,
		s.command("list", "print pauses, limits and their current use", "[QUEUE]", s.limitsList, nil),
		s.command("set", "add a limit, or replace the one with the same -by and -key", "QUEUE", s.limitsSet, limitFlags(
			outerSpacesFlag(),
			&cli.StringFlag{Name: "concurrency", Usage: "run at most `N` handlers at the same time; none lifts this limit"},
			&cli.StringFlag{Name: "rate", Usage: "start at most `N` messages per second, such as 0.5; none lifts this limit"},
			&cli.StringFlag{Name: "burst", Usage: "with -rate: let `N` messages start together after an idle period; none sets the default"})),
		s.command("remove", "remove a limit", "QUEUE", s.limitsRemove, limitFlags()))
}

func dryRunFlag() cli.Flag {
	return &cli.BoolFlag{Name: "dry-run", Usage: "print the change; do not make it"}
}

func outerSpacesFlag() cli.Flag {
	return &cli.BoolFlag{Name: "yes", Usage: "do not ask for confirmation of a -key with outer spaces"}
}

// confirmOuterSpaces asks whether the outer spaces of a -key belong to it. setting is "limit" or "pause".
func (s *shell) confirmOuterSpaces(key, setting string) error {
	trimmed := search.Trim(key)
	if trimmed == key {
		return nil
	}
	s.note("-key %q has outer spaces, so its %s does not apply to %q", key, setting, trimmed)
	if s.dryRun {
		return nil
	}
	return s.confirm("Set it anyway?")
}

// limitOf returns the limit that -by and -key name.
func limitOf(cmd *cli.Command) (control.Limit, error) {
	l := control.Limit{By: control.By(cmd.String("by")), Key: cmd.String("key")}
	header, byHeader := strings.CutPrefix(string(l.By), string(control.ByHeader("")))
	switch {
	case cmd.IsSet("by") && l.By != control.ByKey && l.By != control.ByType && (!byHeader || header == ""):
		return l, usageErrorf("invalid -by %q; use key, type or header:NAME, or omit it for the whole queue", string(l.By))
	case cmd.IsSet("key") && (l.Key == "" || l.By == control.ByQueue):
		// An unset shell variable must not change the general limit.
		return l, usageErrorf("-key needs a value and -by, as in -by header:tenant -key acme")
	}
	return l, nil
}

// sameLimit returns a function that reports whether a limit has the By and Key of l.
func sameLimit(l control.Limit) func(control.Limit) bool {
	return func(other control.Limit) bool { return other.By == l.By && other.Key == l.Key }
}

// newLimitOf returns the limit that the flags of `settle limits set` describe, and its amounts as typed.
func newLimitOf(cmd *cli.Command) (control.Limit, userinput.Amounts, error) {
	amounts := userinput.Amounts{Concurrency: cmd.String("concurrency"), Rate: cmd.String("rate"), Burst: cmd.String("burst")}
	l, err := limitOf(cmd)
	l, invalid := amounts.Parse(l)
	isEmpty := func(flag string) bool { return cmd.IsSet(flag) && cmd.String(flag) == "" } // an unset shell variable
	switch {
	case err != nil:
	case invalid != nil:
		err = usageErrorf("-%w", invalid)
	case slices.ContainsFunc([]string{"concurrency", "rate", "burst"}, isEmpty):
		err = usageErrorf("-concurrency, -rate and -burst must not be empty; write a positive number or none")
	case l.Concurrency == 0 && l.Rate == 0 && (l.Key == "" || amounts.Concurrency+amounts.Rate == ""):
		err = usageErrorf("set -concurrency, -rate or both to a positive number; to stop the queue use settle pause, and to lift a limit settle limits remove")
	case l.Burst > 0 && l.Rate == 0:
		err = usageErrorf("-burst needs -rate")
	}
	return l, amounts, err
}

var limitFlags = userinput.LimitNames{By: "-by", Key: "-key", Concurrency: "-concurrency", Rate: "-rate", Burst: "-burst"}

// limitsSet is `settle limits set`.
func (s *shell) limitsSet(ctx context.Context, cmd *cli.Command) error {
	l, amounts, err := newLimitOf(cmd)
	if err != nil {
		return err
	}
	if err := s.confirmOuterSpaces(l.Key, "limit"); err != nil {
		return err
	}
	return s.withQueue(ctx, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		if err := lossError(amounts.Losses(l, q.Limits)); err != nil {
			return err
		}
		done := "limit set: " + l.String()
		if i := slices.IndexFunc(q.Limits, sameLimit(l)); i >= 0 {
			done += fmt.Sprintf(" (was %s)", q.Limits[i])
			q.Limits[i] = l
		} else {
			q.Limits = append(q.Limits, l)
		}
		return s.applyControl(q, done, func() error { return limitFlags.Reword(ctl.SetLimit(ctx, control.Exactly(q.Name), l)) })
	})
}

// lossError rejects a limit that omits amounts of the one that it replaces.
func lossError(losses []userinput.Loss, replaced control.Limit) error {
	if len(losses) == 0 {
		return nil
	}
	var fixes []string
	for _, lost := range losses {
		fixes = append(fixes, fmt.Sprintf("add -%s %s to keep it, or -%[1]s none to lift it", lost.Name, lost.Value))
	}
	return usageErrorf("nothing was changed: an omitted flag has a value in the limit that applies now (%s); %s", replaced, strings.Join(fixes, "; "))
}

// limitsRemove is `settle limits remove`.
func (s *shell) limitsRemove(ctx context.Context, cmd *cli.Command) error {
	l, err := limitOf(cmd)
	if err != nil {
		return err
	}
	return s.withQueue(ctx, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		i := slices.IndexFunc(q.Limits, sameLimit(l))
		if i < 0 {
			return fmt.Errorf("queue %q: %w; give the -by and -key that settle limits prints", q.Name, control.ErrNoLimit)
		}
		done := "limit removed: " + q.Limits[i].String()
		q.Limits = slices.Delete(q.Limits, i, i+1)
		return s.applyControl(q, done, func() error { return ctl.RemoveLimit(ctx, control.Exactly(q.Name), l.By, l.Key) })
	})
}

// limitsList is `settle limits` and `settle limits list`.
func (s *shell) limitsList(ctx context.Context, cmd *cli.Command) error {
	if len(s.args.values) > 0 && len(cmd.Commands) > 0 {
		return s.group(ctx, cmd)
	}
	if len(s.args.values) > 0 {
		return s.withQueue(ctx, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
			return s.printLimits(ctx, ctl, []control.Queue{q})
		})
	}
	return s.withControl(ctx, s.printLimits)
}

func (s *shell) printLimits(ctx context.Context, ctl *control.Control, queues []control.Queue) error {
	demand := s.readDemand(ctx, ctl, queues)
	var rows []table.Row
	for _, q := range queues {
		if s.json {
			if err := s.printJSON(demandJSON(q, demand[q.Name])); err != nil {
				return err
			}
			continue
		}
		rows = append(rows, limitRows(q, demand[q.Name])...)
	}
	switch {
	case len(rows) > 0:
		s.print(table.Row{"queue", "paused", "by", "key", "concurrency", "rate", "burst", "running", "waiting", "note"}, rows)
	case !s.json:
		s.note("no queues; a queue is listed once a service with app.New or Runtime.Control has consumed it")
	}
	return nil
}

// limitRows returns a row for each limit and paused value of a queue, and for each key that is using a general limit.
func limitRows(q control.Queue, d waiting.Demand) (rows []table.Row) {
	var note string
	if !q.Known {
		note = "no consumer has used this name"
	}
	add := func(l control.Limit, key string, use *control.Usage) {
		row := table.Row{shownName(q.Name), pauseText(q), shownName(cmp.Or(string(l.By), "queue")), key, cmp.Or(nonZero(l.Concurrency), "-"), "-", nonZero(l.Burst), "", "", note}
		if l.Rate > 0 {
			row[5] = fmt.Sprintf("%g/s", l.Rate)
		}
		if l.Concurrency == 0 && l.Rate == 0 {
			row[9] = cmp.Or(note, "exempt")
		}
		if d.IsUnmatched(l.By, l.Key) {
			row[9] = cmp.Or(note, "no recent job has matched it")
		}
		row[8] = d.ReadyText(l.By, l.Key)
		if use != nil {
			row[7] = fmt.Sprint(use.Running)
			row[8] = d.ReadyText(l.By, cmp.Or(l.Key, use.Key))
			if use.AtLimit {
				row[9] = "at the limit"
			}
		}
		rows = append(rows, row)
	}
	for _, l := range q.Limits {
		if l.By == control.ByQueue || l.Key != "" {
			use := new(control.Usage)
			if i := slices.IndexFunc(q.Usage, func(u control.Usage) bool { return u.By == l.By && u.Key == l.Key }); i >= 0 {
				use = &q.Usage[i]
			}
			add(l, shownName(l.Key), use)
			continue
		}
		add(l, "(each)", nil)
		for _, u := range q.Usage {
			if u.By == l.By && !slices.ContainsFunc(q.Limits, sameLimit(control.Limit{By: u.By, Key: u.Key})) {
				add(l, shownName(u.Key), &u)
			}
		}
	}
	if len(rows) == 0 {
		rows = []table.Row{{shownName(q.Name), pauseText(q), "", "", "", "", "", "", "", cmp.Or(note, "no limits")}}
	}
	for _, p := range q.KeyPauses {
		state := "this value is paused"
		if d.IsUnmatched(p.By, p.Key) {
			state += ", but no recent job has matched it"
		}
		rows = append(rows, table.Row{shownName(q.Name), untilText(p.Until), shownName(string(p.By)), shownName(p.Key), "", "", "", "", "", cmp.Or(note, state)})
	}
	return rows
}

// controlJSON returns the JSON form of a queue's shared state.
func controlJSON(q control.Queue) map[string]any {
	limits := make([]map[string]any, len(q.Limits))
	usage := make([]map[string]any, len(q.Usage))
	for i, l := range q.Limits {
		limits[i] = map[string]any{"by": l.By, "key": l.Key, "concurrency": l.Concurrency, "rate": l.Rate, "burst": l.Burst}
	}
	for i, u := range q.Usage {
		usage[i] = map[string]any{"by": u.By, "key": u.Key, "running": u.Running, "waiting": u.Waiting, "at_limit": u.AtLimit}
	}
	return map[string]any{"queue": q.Name, "known": q.Known, "paused": q.Paused, "paused_until": utc(q.PausedUntil), "key_pauses": keyPausesJSON(q), "limits": limits, "usage": usage}
}
