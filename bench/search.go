package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// This file times how the command finds one order in all queues of a table, alongside one plain scan.

const (
	searchedJobs   = 500_000
	searchedQueues = 20

	searchMethod = "The table has 500,000 completed jobs of 200 bytes, in 20 queues that share each page. Each search is a new process of the\n" +
		"command, and reads to the end. Plain SQL is one `LIKE` on the payload, on an open connection. Times are in milliseconds, as\n" +
		"the median of 3 calls. `SETTLE_BENCH_COMMAND` names another build of the command."
)

func searchParts() (all []part) {
	for _, d := range []database{postgresDatabase, mysqlDatabase} {
		all = append(all, part{name: "search-" + d.name, set: "search", about: d.about, extras: []extra{{d.title, d.measureSearch}}})
	}
	return all
}

func (d database) measureSearch(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "%s\n\n", searchMethod)
	dir, err := os.MkdirTemp("", "settle-search")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	built := os.Getenv("SETTLE_BENCH_COMMAND")
	s := &largeService{command: cmp.Or(built, filepath.Join(dir, "settle"))}
	if built == "" {
		if err := s.buildCommand(ctx); err != nil {
			return err
		}
	}
	n := searchedJobs / scale
	order := firstOrder + n*2/3
	search := func(name string, flags ...string) bulkTask {
		run := s.run(append([]string{"-json", "jobs", "list"}, flags...)...)
		return bulkTask{name, 1, func() (int, error) {
			out, err := run(ctx)
			return strings.Count(out, "\n"), err
		}, s.plainScan(ctx, order)}
	}
	html := strings.ReplaceAll(string(payload), strings.Repeat("x", 26), `\u003cp\u003eDear customer`)
	for _, body := range [][2]string{{"", string(payload)}, {", with HTML", html}} {
		fill := func(t *queueTable) error {
			s.queueTable = t
			err := t.insertOrders(ctx, n, body[1], "queue, processed_at", fmt.Sprintf("CONCAT('q', d.i %% %d), %s", searchedQueues, t.now))
			return cmp.Or(err, t.refresh(ctx, true))
		}
		err := d.timeBulk(ctx, w, fill, func(*queueTable, int) ([]bulkTask, error) {
			return []bulkTask{
				search("`-argument`"+body[0], "-argument", fmt.Sprint("order=", order)),
				search("`-text`"+body[0], "-text", fmt.Sprint(order)),
			}, nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
