package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/internal/ops/display"
)

// deadList is `settle dead list`.
func (s *shell) deadList(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	pages, invalid := pagingOf(cmd)
	each := cmd.Bool("each") || sel.Text != ""
	if !each && (pages.newest || cmd.IsSet("limit") || cmd.IsSet("after")) {
		return usageErrorf("-newest, -limit and -after need -each")
	}
	if err = cmp.Or(invalid, err); err != nil {
		return err
	}
	d, err := s.openDead(ctx, sel, deadNamesOf(cmd), "DLQ")
	if err != nil {
		return err
	}
	defer d.close()
	queues, err := s.deadQueues(ctx, d)
	var listed int
	switch {
	case err != nil:
	case !each:
		listed, err = s.listCauses(ctx, d, queues)
	case s.coversSeveral():
		listed, err = s.listEachOfSeveral(ctx, d.selection, pages, queues)
	default:
		listed, err = s.listEach(ctx, d.selection, pages)
	}
	if err != nil || listed > 0 {
		return err
	}
	if err := s.checkDeadName(ctx, d.server, d.dlq); err != nil {
		return err
	}
	switch {
	case s.json:
	case d.isWhole() && !s.coversSeveral():
		s.note("%s: no dead letters", d.name)
	default:
		s.note("%s: no dead letters match", d.name)
	}
	return s.suggestForDead(ctx, d.LetterFilter(), queues)
}

// checkDeadName reports a misspelled dead-letter queue in the argument, after nothing was found in it.
func (s *shell) checkDeadName(ctx context.Context, srv server, dlq string) error {
	if s.coversSeveral() || strings.HasPrefix(dlq, outboxPrefix) || strings.HasPrefix(dlq, tableprefix.DeadLetter) {
		return nil
	}
	return s.checkName(ctx, srv, dlq, acceptUnknown)
}

// progressTotal returns the number of dead letters to read, for the progress bar. It returns 0 if the
// number is unknown or no bar is shown.
func (s *shell) progressTotal(ctx context.Context, d *deadScope) int {
	if !s.showProgress || !d.isWhole() || d.dlq == "" {
		return 0
	}
	depth, err := d.depth(ctx, d.dlq, "")
	if err != nil || depth.Ready == nil {
		return 0
	}
	return *depth.Ready
}

// listEach prints a row for each dead letter: a page, or all.
func (s *shell) listEach(ctx context.Context, sel selection, pages paging) (listed int, err error) {
	query := deadletter.Query{Filter: sel.LetterFilter(), After: pages.after, Newest: pages.newest, Limit: pages.limit}
	switch {
	case sel.searches() && query.Limit > 0:
		return s.search(ctx, sel.DeadLetters, query, pages)
	case s.json:
		return s.export(ctx, sel.DeadLetters, query, letterOf)
	}
	query.Preview = previewBytes
	var letters []*deadletter.Letter
	next := ""
	if query.Limit > 0 {
		letters, next, err = deadletter.List(ctx, sel.DeadLetters, query)
	} else {
		letters, err = collect(ctx, sel.DeadLetters, query)
	}
	if err != nil || len(letters) == 0 {
		return 0, err
	}
	s.printLetters(letters)
	if next != "" {
		s.note("\nfor the next page, add -after %s", shellQuote(next))
	}
	return len(letters), nil
}

// search prints a page of the dead letters that it finds within -timeout.
func (s *shell) search(ctx context.Context, q deadletter.Queue, query deadletter.Query, pages paging) (listed int, err error) {
	query.Preview = previewBytes
	if s.json {
		query.Preview = display.Limit
	}
	page, err := deadletter.Search(ctx, q, query, pages.timeout)
	if s.json {
		err = errors.Join(err, s.exportListed(ctx, q, page.Letters, letterOf))
	} else if len(page.Letters) > 0 {
		s.printLetters(page.Letters)
	}
	if err == nil && query.Newest && !page.Newest {
		s.note("%s: the oldest are first; the broker cannot search from the newest", q.Name())
	}
	switch {
	case err != nil:
	case page.Stopped:
		err = pages.stopped(page.Scanned, page.Next, "")
	case page.Next != "":
		s.note("\nfor the next page, add -after %s", shellQuote(page.Next))
	}
	return len(page.Letters), err
}

func (s *shell) printLetters(letters []*deadletter.Letter) {
	rows := make([]table.Row, len(letters))
	for i, l := range letters {
		queue := ""
		if s.coversSeveral() {
			queue = l.To
		}
		rows[i] = table.Row{truncate(shownName(queue)), line(l.ID, narrow), formatTime(l.At), line(l.Message.Type, narrow), l.Attempts, nonZero(l.Snoozes), causePattern(l.Cause), preview(l.Message.Body, l.Size)}
	}
	s.print(table.Row{"from", "id", "failed at", "type", "attempts", "snoozes", "cause", "body"}, rows)
}

// export prints messages as JSON with their whole bodies, holding one body at a time.
func (s *shell) export(ctx context.Context, q deadletter.Queue, query deadletter.Query, encode func(*deadletter.Letter) *letter) (n int, err error) {
	walked := q.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action {
		n++
		if err = s.printJSON(encode(l)); err != nil { // the output is closed
			return deadletter.ActionStop
		}
		return deadletter.ActionKeep
	})
	if !query.Newest || query.Limit == 0 || !errors.Is(walked, errors.ErrUnsupported) {
		return n, errors.Join(walked, err)
	}
	query.Preview = display.Limit
	page, _, err := deadletter.List(ctx, q, query)
	if err != nil {
		return 0, err
	}
	return len(page), s.exportListed(ctx, q, page, encode)
}

// messageIDHint follows an unknown ID, because a broker's dead letter does not have its message's ID.
const messageIDHint = "to find a message by the ID in the log, pass -id to settle dead list"

// exportListed is export for messages that were listed with previews.
func (s *shell) exportListed(ctx context.Context, q deadletter.Queue, listed []*deadletter.Letter, encode func(*deadletter.Letter) *letter) error {
	for _, l := range listed {
		if len(l.Message.Body) < l.Size {
			var err error
			if l, err = deadletter.Get(ctx, q, l.ID); errors.Is(err, deadletter.ErrNotFound) {
				continue // removed since it was listed
			} else if err != nil {
				return err
			}
		}
		if err := s.printJSON(encode(l)); err != nil {
			return err
		}
	}
	return nil
}

// deadShow is `settle dead show`.
func (s *shell) deadShow(ctx context.Context, cmd *cli.Command) error {
	names := deadNamesOf(cmd)
	args, err := s.deadArguments(ctx, &names, "DLQ", "ID")
	switch {
	case err != nil:
		return err
	case len(args) < 2:
		return usageErrorf("missing ID; usage: %s (settle dead list -each prints the IDs)", s.args.usage)
	case cmd.Bool("raw") && s.json:
		return usageErrorf("-raw and -json cannot be combined")
	}
	srv, err := s.open()
	if err != nil {
		return err
	}
	defer srv.close()
	queue, err := s.deadQueue(ctx, srv, args[0], names)
	if err != nil {
		return err
	}
	l, err := deadletter.Get(ctx, queue, args[1])
	if errors.Is(err, deadletter.ErrNotFound) {
		return fmt.Errorf("%w; %s", err, messageIDHint)
	}
	if err != nil {
		return err
	}
	job := deadJob(ctx, srv, args[0], l)
	switch {
	case s.json:
		out := letterOf(l)
		out.jobTree = s.readTree(ctx, srv, job)
		out.jobRecord = recordOf(job, out.jobTree.Steps)
		return s.printJSON(out)
	case cmd.Bool("raw"):
		_, err = s.out.Write(l.Message.Body)
		return err
	}
	tree := s.readTree(ctx, srv, job)
	return s.show(&l.Message, recordText(job, tree.Steps)+s.childrenText(&tree), [][2]string{
		{"id", l.ID},
		{"cause", l.Cause},
		{"failed at", formatTime(l.At)},
		{"attempts", nonZero(l.Attempts)},
		{"snoozes", nonZero(l.Snoozes)},
		{"progress", progressText(job.Progress)},
		{"source", l.Source},
		{"redrives to", l.To},
		{"batch", l.Batch},
		{"parent job", parentText(tree.Parent)},
	})
}

// show prints the given details, the message and its record, in human-readable form. The fields and the
// body are each cut at display.Limit.
func (s *shell) show(m *settle.Message, record string, details [][2]string) error {
	var fields bytes.Buffer
	write := func(name, text string) {
		if text != "" && fields.Len() <= display.Limit {
			fmt.Fprintf(&fields, "%-16s %s\n", name, text)
		}
	}
	add := func(name, value string) { write(name, line(value, display.Limit)) }
	for _, d := range details {
		add(d[0], d[1])
	}
	write("message id", shownName(m.ID))
	write("key", shownName(m.Key))
	write("type", shownName(m.Type))
	add("correlation id", m.CorrelationID)
	add("reply to", m.ReplyTo)
	add("content type", m.ContentType)
	add("content encoding", m.ContentEncoding)
	add("priority", nonZero(m.Priority))
	for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
		add("header", fmt.Sprintf("%s: %v", name, m.Headers[name]))
	}
	if fields.Len() > display.Limit {
		fields.Truncate(len(display.Cut(fields.Bytes(), display.Limit)))
		fields.WriteString("\n(truncated; -json prints every field)\n")
	}
	_, err := fmt.Fprintf(s.out, "%s\n%s\n%s", &fields, formatBody(m.Body), record)
	return err
}
