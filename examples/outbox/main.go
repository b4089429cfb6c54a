// Command outbox demonstrates the transactional outbox. It accepts orders over HTTP and stores each
// order and its event in one transaction. A relay publishes the event to RabbitMQ, and a consumer
// marks it as processed.
//
//	go run ./examples/outbox                  no crash
//	go run ./examples/outbox -crash recorded  crash after the commit, before publishing
//	go run ./examples/outbox -crash sent      crash after publishing, before recording that
//	go run ./examples/outbox -crash handled   crash after handling, before marking
//
// With -crash, a first process accepts orders and kills itself (SIGKILL) at that point. A second
// process then finishes its work.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/examples/internal/rabbitserver"
	"github.com/settlemq/settle/rabbit"
)

// inherited is the environment variable that passes the first process its settings.
const inherited = "SETTLE_EXAMPLE_OUTBOX"

var crash = flag.String("crash", "", "kill a first process when an event is recorded, sent or handled")

func main() {
	if os.Getenv(inherited) != "" {
		rabbitserver.Main("outbox", first)
		return
	}
	rabbitserver.Main("outbox", func(ctx context.Context, broker *rabbit.Broker, out io.Writer) error {
		return run(ctx, broker, out, gap(*crash))
	})
}

// run places orders, relays and handles their events, and prints the result.
func run(ctx context.Context, broker *rabbit.Broker, out io.Writer, at gap) (err error) {
	if err := at.check(); err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "outbox")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	w := work{db: filepath.Join(dir, "orders.db"), queue: fmt.Sprintf("settle-example.outbox.%d.%s", os.Getpid(), at), at: at}

	if at != nowhere {
		if err := w.killed(ctx, out); err != nil {
			return err
		}
		w.at = nowhere
	}
	s, err := open(ctx, broker, w, out)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.close()) }()
	if at != nowhere {
		if err := s.report(ctx, "the first process left"); err != nil {
			return err
		}
	}
	if err := s.serve(ctx, "book", "lamp", "chair"); err != nil {
		return err
	}
	return s.report(ctx, "in the end")
}

// killed starts the first process and waits until it has been killed.
func (w work) killed(ctx context.Context, out io.Writer) error {
	self := exec.CommandContext(ctx, os.Args[0], os.Args[1:]...)
	self.Env = append(os.Environ(), inherited+"="+strings.Join([]string{w.db, w.queue, string(w.at)}, "\n"))
	self.Stdout = out
	self.Stderr = os.Stderr
	var exit *exec.ExitError
	switch err := self.Run(); {
	case errors.As(err, &exit) && !exit.Exited():
		fmt.Fprintf(out, "the first process was killed (%v) when %s\n", exit, w.at.meaning())
		return nil
	case err != nil:
		return fmt.Errorf("the first process: %w", err)
	default:
		return errors.New("the first process exited instead of crashing")
	}
}

// first is the process that is killed.
func first(ctx context.Context, broker *rabbit.Broker, out io.Writer) error {
	parts := strings.Split(os.Getenv(inherited), "\n")
	if len(parts) != 3 {
		return fmt.Errorf("invalid %s; unset it", inherited)
	}
	s, err := open(ctx, broker, work{db: parts[0], queue: parts[1], at: gap(parts[2])}, out)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	return errors.Join(s.serve(ctx, "table", "shelf"), s.close())
}

// gap is the point at which the first process is killed.
type gap string

const (
	nowhere  gap = ""
	recorded gap = "recorded"
	sent     gap = "sent"
	handled  gap = "handled"
)

func (g gap) check() error {
	if g != nowhere && g.meaning() == "" {
		return fmt.Errorf("-crash %q: use recorded, sent or handled", string(g))
	}
	return nil
}

func (g gap) meaning() string {
	switch g {
	case recorded:
		return "an event was stored and not sent"
	case sent:
		return "an event was sent and not recorded as sent"
	case handled:
		return "an event was handled and not marked"
	}
	return ""
}

// die kills this process if here is the configured crash point.
func (g gap) die(here gap) {
	if g != here {
		return
	}
	if self, err := os.FindProcess(os.Getpid()); err == nil {
		_ = self.Kill()
	}
	select {}
}

// deadly is a publisher that can crash before or after it publishes.
type deadly struct {
	settle.Publisher
	at gap
}

func (p deadly) Publish(ctx context.Context, msgs ...settle.Message) error {
	p.at.die(recorded)
	err := p.Publisher.Publish(ctx, msgs...)
	p.at.die(sent)
	return err
}
