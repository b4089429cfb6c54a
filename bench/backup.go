package main

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/figures"
)

// This file measures the presets on MySQL and MariaDB against plain SQL, before and during a backup.

const (
	backupFor    = 60 // seconds
	backupMiddle = 20 // the center of the first window, in seconds
	plainLoop    = "plain loop"
)

// The figures of a backup.
const (
	figureUsual      = "Jobs/s before"
	figureOfPlain    = "Of the plain loop"
	figureKeptMiddle = "Kept after 20 s"
	figureKeptEnd    = "Kept after 55 s"
)

var backupHeader = []string{"Server", "Consumer", figureUsual, figureOfPlain, figureKeptMiddle, figureKeptEnd}

var backupMethod = fmt.Sprintf("%d workers run empty handlers with the presets, and a publisher keeps %s jobs waiting. "+
	"Then another session holds a snapshot for %d s, as `mysqldump --single-transaction` does. Throughputs are means of %d s. "+
	"The plain loop claims %[1]d rows at a time while it writes the previous ack. It fences by the token alone, knows one priority and never "+
	"rescans, so it is a limit and not a design.", presetWorkers, thousands(openBacklog), backupFor, openWindow)

// backupConsumer consumes a table until ctx ends, and calls handle for each job.
type backupConsumer func(ctx context.Context, t *queueTable, handle func()) error

func backupParts() (all []part) {
	for _, d := range []database{mysqlDatabase, mariadbDatabase} {
		all = append(all, part{name: backupSet + "-" + d.name, set: backupSet, about: d.about, extras: []extra{{d.title, d.measureBackup}}})
	}
	return all
}

func (d database) measureBackup(ctx context.Context, w *sheet, scale int) error {
	var plain float64
	for _, c := range []struct {
		name    string
		consume backupConsumer
	}{{plainLoop, consumePlainly}, {settleLibrary, consumeWithPresets}} {
		if w.alone != "" && c.name != w.alone {
			continue
		}
		rates, err := d.duringBackup(ctx, c.consume, time.Second/time.Duration(scale))
		if err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
		usual, end := openRates(rates)
		w.keep(c.name, figureUsual, usual)
		if c.name == plainLoop {
			plain = usual
		} else if plain > 0 {
			w.keep(c.name, figureOfPlain, usual/plain)
		}
		middle := rates[openWindow+backupMiddle-openWindow/2:][:openWindow]
		w.keep(c.name, figureKeptMiddle, mean(middle)/usual)
		w.keep(c.name, figureKeptEnd, end/usual)
	}
	table(w, append([][]string{backupHeader}, backupRows(w.series)...))
	return nil
}

func backupRows(series []figures.Series) [][]string { return libraryRows(backupHeader, series) }

// duringBackup returns a consumer's throughput in each step; see [openQueueRun.run].
func (d database) duringBackup(ctx context.Context, consume backupConsumer, step time.Duration) ([]float64, error) {
	t, err := d.create(ctx, jobsTable(), 0)
	if err != nil {
		return nil, err
	}
	defer t.end()
	return openQueueRun{
		publish: func(ctx context.Context, n int) error { return t.insert(ctx, n, "queue", "'bench'") },
		consume: func(ctx context.Context, handle func()) error { return consume(ctx, t, handle) },
		begin:   t.beginSnapshot,
	}.run(ctx, backupFor, step)
}

// beginSnapshot keeps InnoDB from purging until end is called. The first read takes the snapshot.
func (t *queueTable) beginSnapshot(ctx context.Context) (end func(), err error) {
	tx, err := t.sql.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelRepeatableRead, ReadOnly: true})
	if err != nil {
		return nil, err
	}
	end = func() { _ = tx.Rollback() }
	if err := tx.QueryRowContext(ctx, "SELECT MAX(id) FROM bench_jobs").Scan(new(any)); err != nil {
		end()
		return nil, err
	}
	return end, nil
}

func consumeWithPresets(ctx context.Context, t *queueTable, handle func()) error {
	rt := settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(t.queue, func(context.Context, *settle.Delivery) settle.Outcome {
		handle()
		return settle.Ack()
	}, jobOptions(presetWorkers))
	return rt.Run(ctx)
}

// plainClaim is the result of one claim of the plain loop.
type plainClaim struct {
	ids   []string
	token string
	due   string // of the last row
}

// consumePlainly claims on one connection, and acks on another.
func consumePlainly(ctx context.Context, t *queueTable, handle func()) error {
	claims := make(chan plainClaim)
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error {
		defer close(claims)
		last := plainClaim{ids: []string{"0"}, due: "1970-01-01"}
		for {
			c, err := t.claimAfter(ctx, last)
			if err != nil {
				return err
			}
			if len(c.ids) == 0 {
				wait(ctx, time.Millisecond)
				continue
			}
			for range c.ids {
				handle()
			}
			last = c
			select {
			case claims <- c:
			case <-ctx.Done():
			}
		}
	})
	group.Go(func() error {
		for c := range claims {
			_, err := t.sql.ExecContext(ctx, "UPDATE bench_jobs SET history = CONCAT(history, ',1,succeeded'), processed_at = UTC_TIMESTAMP(6), "+
				"final_state = 'succeeded', locked_until = NULL, unique_key = NULL WHERE id IN ("+strings.Join(c.ids, ",")+") AND locked_until = ?", c.token)
			if err != nil {
				return err
			}
		}
		return nil
	})
	return group.Wait()
}

// claimAfter leases the rows that follow the last claim, in two round trips.
func (t *queueTable) claimAfter(ctx context.Context, last plainClaim) (c plainClaim, err error) {
	conn, err := t.sql.Conn(ctx)
	if err != nil {
		return c, err
	}
	defer conn.Close()
	lastID, err := strconv.Atoi(last.ids[len(last.ids)-1])
	if err != nil {
		return c, err
	}
	rows, err := conn.QueryContext(ctx, `BEGIN;
		SELECT id, attempt, headers, payload, CAST(retry_after AS CHAR), CAST(UTC_TIMESTAMP(6) + INTERVAL 30 SECOND AS CHAR)
		FROM bench_jobs FORCE INDEX FOR JOIN (bench_jobs_claim)
		WHERE queue = 'bench' AND processed_at IS NULL AND priority = 0 AND retry_after <= UTC_TIMESTAMP(6)
		AND (retry_after > ? OR retry_after = ? AND id > ?) AND (locked_until IS NULL OR locked_until <= UTC_TIMESTAMP(6))
		ORDER BY priority DESC, retry_after, id LIMIT ? FOR UPDATE SKIP LOCKED`, last.due, last.due, lastID, presetWorkers)
	if err != nil {
		return c, err
	}
	defer rows.Close()
	for rows.Next() {
		var r handRow
		if err := rows.Scan(&r.id, &r.attempt, &r.headers, &r.body, &c.due, &c.token); err != nil {
			return c, err
		}
		c.ids = append(c.ids, strconv.FormatInt(r.id, 10))
	}
	if err := rows.Err(); err != nil {
		return c, err
	}
	if len(c.ids) == 0 {
		_, err = conn.ExecContext(ctx, "COMMIT")
		return c, err
	}
	_, err = conn.ExecContext(ctx, "UPDATE bench_jobs SET history = CONCAT(COALESCE(history, ''), 'started'), attempt = attempt + 1, locked_until = ? "+
		"WHERE id IN ("+strings.Join(c.ids, ",")+"); COMMIT", c.token)
	return c, err
}
