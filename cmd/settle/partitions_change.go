package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/kafka"
)

// This file repairs and replays a Kafka consumer group. Each change starts with a dry run, so that the
// user sees what they confirm.

var repairResults = map[kafka.RepairAction]string{kafka.RepairRun: "made due", kafka.RepairDeadLetter: "dead-lettered", kafka.RepairSkip: "skipped"}

// partitionsRepair is `settle partitions run`, `dead-letter` and `skip`.
func (s *shell) partitionsRepair(ctx context.Context, action kafka.RepairAction, dead string) error {
	args, err := s.queueArguments(ctx, "TOPIC", "PARTITION:OFFSET")
	if err != nil {
		return err
	}
	r := kafka.Repair{Action: action, Topic: args[0], DryRun: true}
	position := strings.Join(args[1:], "") // it may be missing
	_, err = fmt.Sscanf(position, "%d:%d", &r.Partition, &r.Offset)
	if err != nil || r.Offset < 0 || position != fmt.Sprintf("%d:%d", r.Partition, r.Offset) {
		return usageErrorf("invalid record %q; write PARTITION:OFFSET, as settle partitions list prints it", position)
	}
	sub, done, err := s.openGroup(r.Topic)
	if err != nil {
		return err
	}
	defer done()
	result := repairResults[action]
	if action == kafka.RepairDeadLetter {
		var jobs jobTopics
		sub, jobs = owningSubscription(ctx, sub, dead) // the dead letter records its RedriveTopic
		s.warnAmbiguity(jobs)
		r.DeadLetter = cmp.Or(dead, jobs.dead, r.Topic+deadSuffix)
		result += " to " + r.DeadLetter
	}
	m, err := sub.Repair(ctx, r)
	if err != nil {
		return err
	}
	s.note("record %s: key %q, body %s", position, line(m.Key, narrow), preview(m.Body, len(m.Body)))
	r.DryRun = s.dryRun
	if !r.DryRun && action != kafka.RepairRun {
		if err := s.confirm(fmt.Sprintf("%s: this record will be %s, and not handled. Continue?", sub.Name(), result)); err != nil {
			return err
		}
	}
	if r.DryRun {
		result = "would be " + result
	} else if _, err := sub.Repair(ctx, r); err != nil {
		return err
	}
	if s.json {
		return s.printJSON(map[string]any{
			"topic": r.Topic, "partition": r.Partition, "offset": r.Offset, "action": s.verb, "dry_run": r.DryRun,
			"message": letterOf(&deadletter.Letter{Message: m}),
		})
	}
	_, err = fmt.Fprintf(s.out, "record %s %s\n", position, result)
	return err
}

// partitionsReplay is `settle partitions replay`.
func (s *shell) partitionsReplay(ctx context.Context, cmd *cli.Command) error {
	from, err := parseTimeFlag("since", cmd.String("since"))
	if err != nil {
		return err
	}
	if from.IsZero() || from.After(time.Now()) {
		return usageErrorf("replay needs a past time; add -since 2026-12-17T03:00:00Z, or -since 2h for two hours ago")
	}
	r := kafka.Replay{From: from, SkipEarlier: cmd.Bool("skip-earlier"), DryRun: true}
	topics, err := s.queueArguments(ctx, "TOPIC...")
	if err != nil {
		return err
	}
	sub, done, err := s.openGroup(topics...)
	if err != nil {
		return err
	}
	defer done()
	results, err := sub.Replay(ctx, r)
	if err != nil {
		return err
	}
	var repeated, skipped int
	for _, p := range results {
		repeated += int(p.Repeated)
		skipped += int(p.Skipped)
	}
	if !slices.ContainsFunc(results, func(p kafka.ReplayResult) bool { return p.Before >= 0 }) {
		s.warnNoOffsets(sub)
	}
	effect := fmt.Sprintf("repeat %s and skip %s", count(repeated, "finished record", "finished records"), count(skipped, "unfinished record", "unfinished records"))
	if s.dryRun {
		s.note("the group would %s; nothing was changed", effect)
		return s.printReplay(results)
	}
	if err := s.confirm(fmt.Sprintf("%s: from %s, %s?", sub.Name(), formatTime(from), effect)); err != nil {
		return err
	}
	r.DryRun = false
	results, err = sub.Replay(ctx, r)
	if err != nil {
		return err
	}
	return s.printReplay(results)
}

func (s *shell) printReplay(results []kafka.ReplayResult) error {
	if !s.json {
		rows := make([]table.Row, len(results))
		for i, p := range results {
			rows[i] = table.Row{p.Topic, p.Partition, offsetOrDash(p.Before), p.After, p.Repeated, p.Skipped}
		}
		s.print(table.Row{"topic", "partition", "offset before", "offset after", "repeated", "skipped"}, rows)
		return nil
	}
	for _, p := range results {
		err := s.printJSON(map[string]any{
			"topic": p.Topic, "partition": p.Partition, "before": p.Before, "after": p.After,
			"repeated": p.Repeated, "skipped": p.Skipped, "dry_run": s.dryRun,
		})
		if err != nil {
			return err
		}
	}
	return nil
}
