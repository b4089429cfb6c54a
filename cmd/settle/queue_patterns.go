package main

import (
	"cmp"
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
)

// This file selects several queues by the patterns of -queue.

const wildcard = "*"

func queueFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "queue", Usage: "instead of the arguments: cover every queue that matches `PATTERN`, in which * is any text (repeatable)"}
}

// coversSeveral reports whether -queue selects the command's queues.
func coversSeveral(cmd *cli.Command) bool { return cmd.IsSet("queue") }

// queuePatterns returns the values of -queue. It rejects the arguments and flags that need one queue.
func queuePatterns(cmd *cli.Command) ([]string, error) {
	patterns := cmd.StringSlice("queue")
	if err := misplacedURL(slices.Concat(patterns, cmd.Args().Slice())...); err != nil {
		return nil, err
	}
	if cmd.NArg() > 0 {
		return nil, usageErrorf("unexpected argument %q; -queue takes neither a further queue nor IDs, so repeat the flag, and quote a * for the shell", cmd.Args().First())
	}
	if slices.Contains(patterns, "") { // an unset shell variable
		return nil, usageErrorf("-queue is empty; give it a name, or '*' for all queues")
	}
	for _, flag := range []string{"dead", "from", "allow-live"} {
		if cmd.IsSet(flag) {
			return nil, usageErrorf("-%s applies to one queue; name that queue as an argument instead of with -queue", flag)
		}
	}
	return patterns, nil
}

// matching returns the names that match the first of the patterns that matches any.
func matching(names []string, patterns ...string) []string {
	for _, pattern := range patterns {
		parts := strings.Split(strings.ToValidUTF8(pattern, "\uFFFD"), wildcard)
		for i, part := range parts {
			parts[i] = regexp.QuoteMeta(part)
		}
		form := regexp.MustCompile("(?s)^" + strings.Join(parts, ".*") + "$")
		found := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !form.MatchString(name) })
		if len(found) > 0 {
			return found
		}
	}
	return nil
}

// tableQueues returns the queues of a table that -queue selects, or all without that flag. A pattern may
// begin with the table, as a control name does. If forDead is true, it may also end in ".dead".
func (s *shell) tableQueues(ctx context.Context, cmd *cli.Command, t *sqlBackend, b sqlq.Browser, forDead bool) ([]sqlq.TableQueue, error) {
	all, err := b.Queues(ctx)
	if err != nil || !coversSeveral(cmd) {
		return all, err
	}
	patterns, err := queuePatterns(cmd)
	if err != nil {
		return nil, err
	}
	names := make([]string, len(all))
	for i, q := range all {
		names[i] = t.nameOf(q)
	}
	var selected []string
	for _, pattern := range patterns {
		if forDead {
			pattern = strings.TrimSuffix(pattern, deadSuffix)
		}
		_, plain, _ := strings.Cut(pattern, "/")
		if qualified, unqualified := controlNames(cmd, plain); pattern != qualified && pattern != unqualified {
			plain = pattern
		}
		found := matching(names, pattern, plain)
		selected = append(selected, found...)
		if len(found) == 0 {
			if err := s.checkUnmatched(ctx, cmd, t, all, plain); err != nil {
				return nil, err
			}
		}
	}
	return slices.DeleteFunc(all, func(q sqlq.TableQueue) bool { return !slices.Contains(selected, t.nameOf(q)) }), nil
}

// checkUnmatched reports a pattern that matches no queue. That is not always an error, because a table
// does not list an empty queue.
func (s *shell) checkUnmatched(ctx context.Context, cmd *cli.Command, t *sqlBackend, all []sqlq.TableQueue, pattern string) error {
	if i := slices.IndexFunc(all, func(q sqlq.TableQueue) bool { return q.DeadLetter == pattern }); i >= 0 {
		return usageErrorf("%q is the dead-letter queue of %q; pass the name of that queue to -queue", pattern, t.nameOf(all[i]))
	}
	if !strings.Contains(pattern, wildcard) && t.table.Group != "" {
		return s.checkName(ctx, cmd, t, pattern, warnUnknown)
	}
	s.note("warning: -queue %q matches no queue that has rows in table %q", pattern, queueTable(cmd))
	return nil
}

// nameOf returns the name of a queue. The only queue of a table without groups has the table's name.
func (t *sqlBackend) nameOf(q sqlq.TableQueue) string { return cmp.Or(q.Name, t.table.Name) }

// controlQueues returns the queues of the control table that -queue selects, sorted by name. A
// pattern matches the plain names in the command's table or subscription, or else control names.
func (s *shell) controlQueues(ctx context.Context, cmd *cli.Command, all []control.Queue) ([]control.Queue, error) {
	patterns, err := queuePatterns(cmd)
	if err != nil {
		return nil, err
	}
	var former, names []string
	for _, q := range all {
		former = append(former, q.Former...)
	}
	for _, q := range all {
		if !slices.Contains(former, q.Name) { // a change to the current name covers it
			names = append(names, q.Name)
		}
	}
	var selected []control.Queue
	for _, pattern := range patterns {
		if !strings.Contains(pattern, wildcard) {
			q, err := s.resolveWithWarning(ctx, cmd, all, pattern)
			if err != nil {
				return nil, err
			}
			selected = append(selected, q)
			continue
		}
		qualified, unqualified := controlNames(cmd, pattern)
		found := matching(names, qualified, unqualified)
		if len(found) == 0 {
			found = slices.DeleteFunc(matching(names, pattern), func(name string) bool {
				return strings.Contains(name, "/") && !strings.Contains(pattern, "/") // j* must not select jobs/emails
			})
		}
		if len(found) == 0 {
			return nil, usageErrorf("-queue %q matches no queue that a consumer has used; settle limits lists them", pattern)
		}
		for _, q := range all {
			if slices.Contains(found, q.Name) {
				selected = append(selected, q)
			}
		}
	}
	slices.SortFunc(selected, func(a, b control.Queue) int { return cmp.Compare(a.Name, b.Name) })
	return slices.CompactFunc(selected, func(a, b control.Queue) bool { return a.Name == b.Name }), nil
}

// shares counts the messages of a change by queue.
type shares []share

type share struct {
	queue string
	count int
}

func (all *shares) add(queue string, n int) {
	if n > 0 {
		*all = append(*all, share{queue, n})
	}
}

// subject names the queues in a question.
func (all shares) subject() string { return count(len(all), "queue", "queues") }

// noteShares lists the queues of a change that -queue has selected. describe formats a count.
func (s *shell) noteShares(all shares, describe func(int) string) {
	for _, one := range all {
		s.note("queue %q: %s", one.queue, describe(one.count))
	}
}
