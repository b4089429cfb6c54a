package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/kafka"
)

// This file lists the partitions of a Kafka consumer group.

func (s *shell) partitionsCommand() *cli.Command {
	repair := func(name, usage string, action kafka.RepairAction, flags ...cli.Flag) *cli.Command {
		return s.command(name, usage, "TOPIC PARTITION:OFFSET", func(ctx context.Context, cmd *cli.Command) error {
			return s.partitionsRepair(ctx, action, cmd.String("dead"))
		}, append(flags, dryRunFlag(), yesFlag()))
	}
	return s.command("partitions", "Kafka: list the partitions of a consumer group, repair a record, or replay from a time", "", s.group, nil,
		s.command("list", "list the partitions with their owners, offsets, backlog and waiting records", "TOPIC...", s.partitionsList, []cli.Flag{
			&cli.IntFlag{Name: "limit", Aliases: []string{"n"}, Value: 10, Usage: "list at most `N` waiting records per partition; 0 and -json list all"},
		}),
		repair("run", "end the delay of one record of a stopped group", kafka.RepairRun),
		repair("dead-letter", "move one record of a stopped group to the dead-letter topic, after confirmation", kafka.RepairDeadLetter,
			&cli.StringFlag{Name: "dead", Usage: "the dead-letter topic `DLQ` (default: TOPIC.dead, or else TOPIC.GROUP.dead)"}),
		repair("skip", "mark one record of a stopped group as finished, after confirmation", kafka.RepairSkip),
		s.command("replay", "make a stopped or new group handle every record from a time on, after confirmation", "TOPIC...", s.partitionsReplay, []cli.Flag{
			&cli.StringFlag{Name: "since", Usage: "start at `TIME`: 2026-12-17T03:00:00Z, or 2h for two hours ago"},
			&cli.BoolFlag{Name: "skip-earlier", Usage: "discard the waiting and unread records before that time"},
			dryRunFlag(), yesFlag(),
		}))
}

// openGroup returns the subscription of the group that -subscription names.
func (s *shell) openGroup(topics ...string) (sub *kafka.Subscription, done func(), err error) {
	srv, err := s.open()
	if err != nil {
		return nil, nil, err
	}
	k, ok := srv.(*kafkaServer)
	if !ok || k.group == "" {
		srv.close()
		return nil, nil, usageErrorf("partitions needs a Kafka consumer group; set -url kafka://HOST:PORT and -subscription GROUP")
	}
	return &kafka.Subscription{Broker: k.Broker, Topics: topics, Group: k.group}, k.close, nil
}

// addJobTopics adds the job topics to a subscription to one topic. dead is as for [findJobTopics].
func addJobTopics(ctx context.Context, sub *kafka.Subscription, dead string) jobTopics {
	jobs := findJobTopics(ctx, &kafkaServer{Broker: sub.Broker}, sub.Place(), dead)
	sub.RetryTopic = jobs.retry
	sub.RedriveTopic = jobs.redrive
	return jobs
}

// owningSubscription returns the subscription whose retry or redrive topic is the only topic of sub, or
// else sub. The result includes its job topics.
func owningSubscription(ctx context.Context, sub *kafka.Subscription, dead string) (*kafka.Subscription, jobTopics) {
	topic := sub.Topics[0]
	groups, _ := sub.Broker.GroupTopics(ctx, sub.Group) // the repair reports an outage or a missing permission
	for _, origin := range groups[sub.Group] {
		owner := &kafka.Subscription{Broker: sub.Broker, Topic: origin, Group: sub.Group}
		if !strings.HasPrefix(topic, strings.TrimSuffix(owner.DeadLetterName(), "dead")) {
			continue
		}
		if jobs := addJobTopics(ctx, owner, dead); jobs.consumes(topic) {
			return owner, jobs
		}
	}
	return sub, addJobTopics(ctx, sub, dead)
}

// partitionsList is `settle partitions list`.
func (s *shell) partitionsList(ctx context.Context, cmd *cli.Command) error {
	limit := cmd.Int("limit")
	topics, err := s.queueArguments(ctx, "TOPIC...")
	if err != nil {
		return err
	}
	if limit < 0 {
		return usageErrorf("-limit is negative; use 0 to list all waiting records")
	}
	sub, done, err := s.openGroup(topics...)
	if err != nil {
		return err
	}
	defer done()
	partitions, err := sub.Partitions(ctx)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(partitions, func(p settle.Partition) bool { return p.Committed >= 0 }) {
		s.warnNoOffsets(sub)
	}
	if !s.json {
		s.printPartitions(partitions, limit)
		return nil
	}
	for _, p := range partitions {
		if err := s.printJSON(partitionJSON(p)); err != nil {
			return err
		}
	}
	return nil
}

func (s *shell) warnNoOffsets(sub *kafka.Subscription) {
	s.note("warning: %s has no offsets; the group is new, mistyped or expired", sub.Name())
}

func (s *shell) printPartitions(partitions []settle.Partition, limit int) {
	var rows, waiting []table.Row
	var omitted int
	for _, p := range partitions {
		rows = append(rows, table.Row{
			p.Topic, p.Number, offsetOrDash(p.Committed), p.End, p.Backlog, len(p.Waiting), nonZero(int(p.BehindTransaction)),
			line(p.Host, narrow), cmp.Or(line(p.Owner, wide), "-"),
		})
		for i, r := range p.Waiting {
			if limit > 0 && i == limit {
				omitted += len(p.Waiting) - limit
				break
			}
			waiting = append(waiting, table.Row{p.Topic, fmt.Sprintf("%d:%d", p.Number, r.Offset), r.Attempts, r.Snoozes, cmp.Or(formatTime(r.Due), "now")})
		}
	}
	s.print(table.Row{"topic", "partition", "committed", "end", "backlog", "waiting", "behind open transaction", "host", "owner"}, rows)
	if len(waiting) > 0 {
		fmt.Fprintln(s.out)
		s.print(table.Row{"topic", "waiting record", "attempts", "snoozes", "due"}, waiting)
	}
	if omitted > 0 {
		s.note("%s not listed; -limit 0 lists all", count(omitted, "waiting record is", "waiting records are"))
	}
}

func partitionJSON(p settle.Partition) map[string]any {
	waiting := make([]map[string]any, len(p.Waiting))
	for i, r := range p.Waiting {
		waiting[i] = map[string]any{"offset": r.Offset, "attempts": r.Attempts, "snoozes": r.Snoozes, "due": utc(r.Due)}
	}
	return map[string]any{
		"topic": p.Topic, "partition": p.Number, "owner": p.Owner, "host": p.Host, "committed": p.Committed, "end": p.End,
		"backlog": p.Backlog, "behind_transaction": p.BehindTransaction, "waiting": waiting,
	}
}

func offsetOrDash(offset int64) any {
	if offset < 0 {
		return "-"
	}
	return offset
}
