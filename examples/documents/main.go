// Command documents runs a workflow on SQLite: it extracts the pages of a document, embeds each page in a
// child job through an API that answers 429, waits for an approval, and publishes the document. It prints a
// link to the web UI, and approves the document when you press Enter.
//
//	go run ./examples/documents
package main

import (
	"bufio"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http/httptest"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/sqlite"
)

type (
	Doc  struct{ Name, Text string }
	Page struct {
		Number int
		Text   string
	}
	Vector []float32
	Review struct{ OK bool }
)

var (
	Process  = job.Define[Doc]("doc.process").Returns[string]()
	Embed    = job.Define[Page]("doc.embed").Returns[Vector]()
	Reviewed = job.DefineSignal[Review]("doc.reviewed")
)

const reviewTimeout = 72 * time.Hour

var handbook = Doc{Name: "handbook", Text: "Welcome\fOrders\fRefunds\fShipping\fContact"}

// pipeline has the handlers and their dependencies.
type pipeline struct {
	embeddings string // the URL of the API
	out        io.Writer
}

func (p pipeline) register(router *job.Router) {
	router.Use(Embed, Reviewed)
	Process.Work(router, p.process)
	Embed.Work(router, p.embed)
}

// process is the workflow. It runs from the beginning after each wait, so its effects are in steps.
func (p pipeline) process(ctx context.Context, doc Doc, _ *settle.Delivery) (string, error) {
	pages, err := job.Step(ctx, "extract", func(context.Context) (pages []Page, _ error) {
		for i, text := range strings.Split(doc.Text, "\f") {
			pages = append(pages, Page{Number: i + 1, Text: text})
		}
		fmt.Fprintf(p.out, "extracted %d pages\n", len(pages))
		return pages, nil
	})
	if err != nil {
		return "", err
	}
	embedded, err := Embed.Map(ctx, "embed", pages)
	if err != nil {
		return "", err
	}
	_, err = job.Step(ctx, "request review", func(context.Context) (struct{}, error) {
		fmt.Fprintf(p.out, "%s waits for a review: press Enter to approve it\n", doc.Name)
		return struct{}{}, nil
	})
	if err != nil {
		return "", err
	}
	review, received, err := Reviewed.Await(ctx, reviewTimeout)
	switch {
	case err != nil:
		return "", err
	case !received:
		return "not reviewed in time", nil
	case !review.OK:
		return "rejected", nil
	}
	return job.Step(ctx, "publish", func(context.Context) (string, error) {
		// A real step would send each Result to an index, with job.IdempotencyKey.
		return fmt.Sprintf("published with %d vectors", len(embedded)), nil
	})
}

// run processes one document, and approves it after a line of input. It serves the web UI until ctx ends.
func run(ctx context.Context, in io.Reader, out io.Writer) error {
	dir, err := os.MkdirTemp("", "settle-documents")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	db, err := sqlite.Open(filepath.Join(dir, "jobs.db"), sqlite.Options{})
	if err != nil {
		return err
	}
	defer db.Close()
	api := httptest.NewServer(new(fakeAPI))
	defer api.Close()

	// app.New reads the web UI's token from this variable.
	token := cmp.Or(os.Getenv("SETTLE_UI_TOKEN"), rand.Text())
	if err := os.Setenv("SETTLE_UI_TOKEN", token); err != nil {
		return err
	}
	a := app.New(db, app.Config{})
	docs := a.Queue("docs", 4)
	pipeline{embeddings: api.URL, out: out}.register(a.Router)
	if err := a.Migrate(ctx); err != nil {
		return err
	}
	ui := httptest.NewServer(a.UI()) // listens on a free port of the loopback interface
	defer ui.Close()
	fmt.Fprintf(out, "web UI: %s/?token=%s\n", ui.URL, url.QueryEscape(token))

	id, err := Process.Enqueue(ctx, docs, handbook)
	if err != nil {
		return err
	}
	report := func(text string, err error) {
		if err == nil {
			fmt.Fprintln(out, text)
		} else if !errors.Is(err, context.Canceled) {
			fmt.Fprintln(out, err)
		}
	}
	go func() {
		if bufio.NewScanner(in).Scan() { // an early approval is kept until the job awaits it
			report("approval sent", Reviewed.Send(ctx, docs, id, Review{OK: true}))
		}
	}()
	go func() {
		result, err := Process.Wait(ctx, docs, id)
		report(fmt.Sprintf("%s: %s; press Ctrl+C to exit", handbook.Name, result), err)
	}()
	return a.Run(ctx)
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second Ctrl+C exits immediately
	if err := run(ctx, os.Stdin, os.Stdout); err != nil {
		log.Fatal(err)
	}
}
