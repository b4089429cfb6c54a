package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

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
			&cli.IntFlag{Name: "concurrency", HideDefault: true, Usage: "run at most `N` handlers at the same time; 0 means no limit"},
			&cli.FloatFlag{Name: "rate", HideDefault: true, Usage: "start at most `N` messages per second, such as 0.5; 0 means no limit"},
			&cli.IntFlag{Name: "burst", HideDefault: true, Usage: "with -rate: let `N` messages start together after an idle period"})),
		s.command("remove", "remove a limit", "QUEUE", s.limitsRemove, limitFlags()))
}

func dryRunFlag() cli.Flag {
	return &cli.BoolFlag{Name: "dry-run", Usage: "print the change; do not make it"}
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

// limitsSet is `settle limits set`.
func (s *shell) limitsSet(ctx context.Context, cmd *cli.Command) error {
	l, err := limitOf(cmd)
	l.Concurrency = cmd.Int("concurrency")
	l.Rate = cmd.Float("rate")
	l.Burst = cmd.Int("burst")
	switch unlimited := l.Concurrency == 0 && l.Rate == 0; {
	case err != nil:
		return err
	case l.Concurrency < 0 || l.Burst < 0 || l.Rate < 0 || math.IsNaN(l.Rate) || math.IsInf(l.Rate, 0):
		return usageErrorf("-concurrency, -rate and -burst must be positive numbers")
	case unlimited && (l.Key == "" || !cmd.IsSet("concurrency") && !cmd.IsSet("rate")):
		return usageErrorf("set -concurrency, -rate or both to a positive number; to stop the queue use settle pause, and to lift a limit settle limits remove")
	case l.Burst > 0 && l.Rate == 0:
		return usageErrorf("-burst needs -rate")
	}
	return s.withQueue(ctx, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		s.warnOfNoLimit(cmd, l, replacedLimit(q.Limits, l))
		done := "limit set: " + l.String()
		if i := slices.IndexFunc(q.Limits, sameLimit(l)); i >= 0 {
			done += fmt.Sprintf(" (was %s)", q.Limits[i])
			q.Limits[i] = l
		} else {
			q.Limits = append(q.Limits, l)
		}
		return s.applyControl(q, done, func() error { return ctl.SetLimit(ctx, control.Exactly(q.Name), l) })
	})
}

// replacedLimit returns the limit that has so far applied in the scope of l: the same one, or else the
// general limit of its field. It returns the zero Limit if there is neither.
func replacedLimit(all []control.Limit, l control.Limit) control.Limit {
	for _, scope := range []control.Limit{l, {By: l.By}} {
		if i := slices.IndexFunc(all, sameLimit(scope)); i >= 0 {
			return all[i]
		}
	}
	return control.Limit{}
}

// warnOfNoLimit warns if l leaves the concurrency or the rate unlimited, and the operator may not expect
// that: the flag is 0, or it is omitted although the replaced limit has a value.
func (s *shell) warnOfNoLimit(cmd *cli.Command, l, replaced control.Limit) {
	var gaveZero bool
	for _, f := range []struct {
		name, unit string
		value, was float64
	}{
		{"concurrency", "", float64(l.Concurrency), float64(replaced.Concurrency)},
		{"rate", "/s", l.Rate, replaced.Rate},
	} {
		switch {
		case f.value > 0:
		case cmd.IsSet(f.name):
			gaveZero = true
			s.note("warning: -%s 0 means no %[1]s limit; it does not stop any job", f.name)
		case f.was > 0:
			was := strconv.FormatFloat(f.was, 'f', -1, 64)
			s.note("warning: without -%s, the %[1]s limit of %s%s no longer applies; add -%[1]s %[2]s to keep it", f.name, was, f.unit)
		}
	}
	switch {
	case gaveZero && l.Key != "":
		s.note("to hold back the jobs of %q, use -concurrency 1 -rate 0.0000001", l.Key)
	case gaveZero:
		s.note("to stop the queue, use settle pause")
	}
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
		return s.withQueue(ctx, func(_ context.Context, _ *control.Control, q control.Queue) error {
			return s.printLimits([]control.Queue{q})
		})
	}
	return s.withControl(ctx, func(_ context.Context, _ *control.Control, all []control.Queue) error {
		return s.printLimits(all)
	})
}

func (s *shell) printLimits(queues []control.Queue) error {
	var rows []table.Row
	for _, q := range queues {
		if s.json {
			if err := s.printJSON(controlJSON(q)); err != nil {
				return err
			}
			continue
		}
		rows = append(rows, limitRows(q)...)
	}
	switch {
	case len(rows) > 0:
		s.print(table.Row{"queue", "paused", "by", "key", "concurrency", "rate", "burst", "running", "waiting", "note"}, rows)
	case !s.json:
		s.note("no queues; a queue is listed once a service with app.New or Runtime.Control has consumed it")
	}
	return nil
}

// limitRows returns a row for each limit of a queue, and for each key that is using a general limit.
func limitRows(q control.Queue) (rows []table.Row) {
	var note string
	if !q.Known {
		note = "no consumer has used this name"
	}
	add := func(l control.Limit, key string, use *control.Usage) {
		row := table.Row{line(q.Name, wide), pauseText(q), line(cmp.Or(string(l.By), "queue"), narrow), key, cmp.Or(nonZero(l.Concurrency), "-"), "-", nonZero(l.Burst), "", "", note}
		if l.Rate > 0 {
			row[5] = fmt.Sprintf("%g/s", l.Rate)
		}
		if l.Concurrency == 0 && l.Rate == 0 {
			row[9] = cmp.Or(note, "exempt")
		}
		if use != nil {
			row[7] = fmt.Sprint(use.Running)
			row[8] = fmt.Sprint(use.Waiting)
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
			add(l, line(l.Key, narrow), use)
			continue
		}
		add(l, "(each)", nil)
		for _, u := range q.Usage {
			if u.By == l.By && !slices.ContainsFunc(q.Limits, sameLimit(control.Limit{By: u.By, Key: u.Key})) {
				add(l, line(u.Key, narrow), &u)
			}
		}
	}
	if len(rows) == 0 {
		return []table.Row{{line(q.Name, wide), pauseText(q), "", "", "", "", "", "", "", cmp.Or(note, "no limits")}}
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
	return map[string]any{"queue": q.Name, "known": q.Known, "paused": q.Paused, "paused_until": utc(q.PausedUntil), "limits": limits, "usage": usage}
}
