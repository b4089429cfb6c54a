package main

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

const (
	followInterval = time.Second // between two polls of -follow
	followWindow   = 100         // messages that a poll reads
	tailPreview    = 16 << 10    // bytes of a body that a poll reads; -json reads larger ones again
)

// tail is `settle tail`. It prints the newest messages of a queue, or the next ones if the broker
// cannot show the newest.
func (s *shell) tail(ctx context.Context, cmd *cli.Command) error {
	args, err := s.queueArguments(ctx, "QUEUE")
	if err != nil {
		return err
	}
	limit, follows, allowLoss := cmd.Int("limit"), cmd.Bool("follow"), cmd.Bool("allow-loss")
	if limit < 1 {
		return usageErrorf("invalid -limit %d; it must be at least 1", limit)
	}
	srv, err := s.open()
	if err != nil {
		return err
	}
	defer srv.close()
	messages, err := srv.messages(ctx, args[0])
	if err != nil {
		return err
	}
	queue := &checkedQueue{Queue: messages, allowLive: true, allowLoss: allowLoss}
	last, err := collect(ctx, queue, deadletter.Query{Newest: true, Limit: limit, Preview: tailPreview})
	switch unsupported := errors.Is(err, errors.ErrUnsupported); {
	case unsupported && follows:
		return usageErrorf("%w; remove -follow to see the next messages", err)
	case unsupported:
		return s.head(ctx, queue, limit)
	case err == nil && len(last) == 0:
		err = s.checkName(ctx, srv, args[0], warnUnknown)
	}
	switch {
	case err != nil:
		return err
	case follows:
		return s.follow(ctx, queue, limit)
	}
	slices.Reverse(last)
	return s.printMessages(ctx, queue, last)
}

// head prints the next messages of a broker that cannot show the last ones.
func (s *shell) head(ctx context.Context, queue deadletter.Queue, limit int) (err error) {
	var n int
	if s.json {
		n, err = s.export(ctx, queue, deadletter.Query{Limit: limit}, liveLetterOf)
	} else {
		var next []*deadletter.Letter
		if next, err = collect(ctx, queue, deadletter.Query{Limit: limit, Preview: previewBytes}); err == nil {
			n = len(next)
			err = s.printMessages(ctx, queue, next)
		}
	}
	if n > 0 {
		s.note("%s: these are the next messages; the broker cannot show the newest", queue.Name())
	}
	return err
}

// collect returns all messages that a query selects.
func collect(ctx context.Context, queue deadletter.Queue, query deadletter.Query) (all []*deadletter.Letter, err error) {
	err = queue.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		all = append(all, l)
		return deadletter.ActionKeep
	})
	return all, err
}

// follow prints the newest messages and then polls for new ones until ctx ends. It misses messages
// that are published and consumed between two polls.
func (s *shell) follow(ctx context.Context, queue deadletter.Queue, limit int) error {
	var seen map[string]bool
	known := func(l *deadletter.Letter) bool { return seen[l.ID] }
	for {
		last, err := collect(ctx, queue, deadletter.Query{Newest: true, Limit: max(limit, followWindow), Preview: tailPreview})
		switch {
		case ctx.Err() != nil:
			return nil
		case err != nil:
			return err
		}
		fresh := last[:min(limit, len(last))]
		if seen != nil {
			fresh = last
			for i, l := range slices.Backward(last) {
				if known(l) { // older messages existed before, outside the last poll's range
					fresh = slices.DeleteFunc(slices.Clone(last[:i]), known)
					break
				}
			}
		}
		slices.Reverse(fresh)
		if err := s.printMessages(ctx, queue, fresh); err != nil && ctx.Err() == nil {
			return err
		}
		seen = make(map[string]bool, len(last))
		for _, l := range last {
			seen[l.ID] = true
		}
		if !ctxtime.Sleep(ctx, followInterval) {
			return nil
		}
	}
}

// printMessages prints live messages that were listed with previews.
func (s *shell) printMessages(ctx context.Context, queue deadletter.Queue, messages []*deadletter.Letter) error {
	if s.json {
		return s.exportListed(ctx, queue, messages, liveLetterOf)
	}
	var rows []table.Row
	for _, l := range messages {
		rows = append(rows, table.Row{line(l.ID, narrow), formatTime(l.At), line(l.Message.Type, narrow), l.Attempts, nonZero(l.Snoozes), line(l.Cause, causeWidth), preview(l.Message.Body, l.Size)})
	}
	if len(rows) > 0 {
		s.print(table.Row{"id", "due", "type", "attempts", "snoozes", "last error", "body"}, rows)
	}
	return nil
}

// liveLetterOf is letterOf for a message whose time is when it is due.
func liveLetterOf(l *deadletter.Letter) *letter {
	m := letterOf(l)
	m.Due = m.Died
	m.Died = nil
	return m
}
