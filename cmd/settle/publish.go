package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/records"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/pulsar"
)

const (
	batchMessages = 200     // messages per Publish call
	batchBytes    = 4 << 20 // body bytes at which a batch is sent early
	sampleRows    = 10      // messages that a dry run shows
	maxListed     = 100     // rejected lines that are printed as text
)

// publish is `settle publish`.
func (s *shell) publish(ctx context.Context, cmd *cli.Command) error {
	args, err := s.queueArguments(ctx, "QUEUE", "FILE")
	if err != nil {
		return err
	}
	in, err := inputOf(cmd)
	if err != nil {
		return err
	}
	r := s.in
	if len(args) == 2 && args[1] != "-" {
		f, err := os.Open(args[1])
		if err != nil {
			return usageErrorf("%w", err)
		}
		defer f.Close()
		r = f
	}
	p := &publishRun{in: in}
	if !s.dryRun || s.url != "" { // a dry run can check a file without a server
		srv, err := s.open()
		if err != nil {
			return err
		}
		defer srv.close()
		if _, isTable := srv.(*sqlBackend); !isTable && in.template.Unique.Key+in.jobKey != "" {
			return usageErrorf("-unique or -job-key needs a SQL queue table; brokers have no unique keys")
		}
		if p.to, err = srv.publisher(ctx, args[0]); err != nil {
			return err
		}
		strict := acceptUnknown
		if to, isPulsar := p.to.(*pulsar.Publisher); isPulsar { // a new topic has no subscription that retains the messages
			to.CreateTopics = s.allowUnknown
			strict = rejectUnknown
		}
		if err := s.checkName(ctx, srv, args[0], strict); err != nil {
			return err
		}
	}
	if s.dryRun {
		return s.publishDryRun(in, r)
	}
	r, whole, err := in.validate(ctx, r)
	if err != nil {
		return s.invalidInput(err)
	}
	if !whole {
		s.note("the pipe is still open: publishing now, and validating the rest as it arrives")
	}
	step, end := s.progress("publishing", 0)
	p.step = step
	err = p.read(ctx, r)
	end()
	return s.reportPublished(p, err)
}

// invalidInput reports an input that failed before anything was published.
func (s *shell) invalidInput(err error) error {
	invalid, ok := errors.AsType[*records.Error](err)
	if !ok {
		return fmt.Errorf("nothing was published: %w", err)
	}
	if s.json {
		_ = s.printJSON(map[string]any{"published": 0, "duplicates": 0, "refused": []refusedLine{{invalid.Line, truncate(invalid.Reason)}}})
	}
	return usageErrorf("nothing was published: %w", err)
}

func (s *shell) reportPublished(p *publishRun, err error) error {
	if s.json {
		err = errors.Join(err, s.printJSON(map[string]any{"published": p.done, "duplicates": p.duplicates, "refused": p.refused}))
	} else {
		fmt.Fprintf(s.out, "%s published", count(p.done, "message", "messages"))
		if p.duplicates > 0 {
			fmt.Fprintf(s.out, ", %s skipped", count(p.duplicates, "duplicate", "duplicates"))
		}
		fmt.Fprintln(s.out)
		for _, r := range p.refused[:min(len(p.refused), maxListed)] {
			s.note("line %d: rejected: %s", r.Line, r.Why)
		}
	}
	if err == nil && p.done+p.duplicates+len(p.refused) == 0 {
		s.note("warning: the input has no messages")
	}
	if err == nil && len(p.refused) > 0 {
		err = partialError(count(len(p.refused), "message was", "messages were") + " not published")
	}
	return err
}

// publishDryRun validates the input, and shows its first messages.
func (s *shell) publishDryRun(in *input, r io.Reader) error {
	var rows []table.Row
	n := 0
	for m, err := range in.messages(r) {
		if err != nil {
			return s.invalidInput(err)
		}
		if n++; n <= sampleRows {
			rows = append(rows, table.Row{m.line, line(m.ID, narrow), line(m.Type, narrow), line(m.Unique.Key, narrow), preview(m.Body, len(m.Body))})
		}
	}
	if s.json {
		return s.printJSON(map[string]any{"published": 0, "dry_run": true, "matched": n})
	}
	if n > 0 {
		s.print(table.Row{"line", "id", "type", "unique", "body"}, rows)
	}
	_, err := fmt.Fprintf(s.out, "dry run: %s would be published\n", count(n, "message", "messages"))
	return err
}

// publishRun is the state of one `settle publish` run.
type publishRun struct {
	to   settle.Publisher
	in   *input
	step func()

	batch      []inputMessage
	bytes      int
	position   int // of the last message that was read
	done       int
	duplicates int
	refused    []refusedLine
}

// refusedLine is an input line that the server rejected permanently.
type refusedLine struct {
	Line int    `json:"line"`
	Why  string `json:"why"`
}

// read publishes the messages of r.
func (p *publishRun) read(ctx context.Context, r io.Reader) error {
	p.position = p.in.skip
	for m, err := range p.in.messages(r) {
		if err != nil {
			if failed := p.send(ctx); failed != nil {
				return failed
			}
			return fmt.Errorf("%w; then resume with -skip %d", err, p.position)
		}
		p.batch = append(p.batch, m)
		p.bytes += len(m.Body)
		p.position = m.position
		if len(p.batch) == batchMessages || p.bytes >= batchBytes {
			if err := p.send(ctx); err != nil {
				return err
			}
		}
	}
	return p.send(ctx)
}

// send publishes the batch. Its error says where to resume.
func (p *publishRun) send(ctx context.Context) error {
	if len(p.batch) == 0 {
		return nil
	}
	messages := make([]settle.Message, len(p.batch))
	for i, m := range p.batch {
		messages[i] = m.Message
	}
	err := ctxtime.Finish(ctx, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		return p.to.Publish(ctx, messages...)
	})
	if _, some := errors.AsType[*settle.PublishError](err); err != nil && !some {
		return fmt.Errorf("%w; fix that and resume with -skip %d", err, p.batch[0].position-1)
	}
	var failed error
	for i, err := range settle.PublishErrors(err, len(messages)) {
		switch m := p.batch[i]; {
		case err == nil:
			p.done++
		case settle.IsPermanent(err):
			p.refused = append(p.refused, refusedLine{m.line, truncate(err.Error())})
		case errors.Is(err, settle.ErrDuplicate):
			p.duplicates++
		case failed == nil:
			failed = fmt.Errorf("line %d: %w; fix that and resume with -skip %d (a few messages may be published twice)", m.line, err, m.position-1)
		}
		p.step()
	}
	clear(p.batch)
	p.batch = p.batch[:0]
	p.bytes = 0
	return failed
}
