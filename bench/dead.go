package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/pulsar"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var deadPart = part{name: "dead-letters", extras: []extra{{"listing and redrive", manyLetters}}}

const (
	letters      = 100_000
	letterPage   = 100
	pageReadings = 5
)

// deadBackend is a backend on which dead-letter operations are measured.
type deadBackend struct {
	name string
	// fill creates a dead-letter queue with n messages, and returns it with the queue to redrive them
	// to.
	fill func(ctx context.Context, n int) (dead deadletter.Queue, home string, end func(), err error)
}

var deadBackends = []deadBackend{
	{"SQLite", func(ctx context.Context, n int) (deadletter.Queue, string, func(), error) {
		path, remove, err := file()
		if err != nil {
			return nil, "", nil, err
		}
		db, err := sqlite.Open(path, sqlite.Options{})
		if err != nil {
			return nil, "", nil, err
		}
		return deadRows(ctx, db.Queue(deadTable), n, func() {
			db.Close()
			remove()
		})
	}},
	{"PostgreSQL", func(ctx context.Context, n int) (deadletter.Queue, string, func(), error) {
		db, err := postgresWithout(ctx, deadTable.Name, postgres.Options{})
		if err != nil {
			return nil, "", nil, err
		}
		return deadRows(ctx, db.Queue(deadTable), n, func() { db.Close() })
	}},
	{"MySQL", configuredMySQL.letters},
	{"MariaDB", configuredMariaDB.letters},
	{"RabbitMQ, classic", func(ctx context.Context, n int) (deadletter.Queue, string, func(), error) {
		return rabbitLetters(ctx, "classic", n)
	}},
	{"RabbitMQ, quorum", func(ctx context.Context, n int) (deadletter.Queue, string, func(), error) {
		return rabbitLetters(ctx, "quorum", n)
	}},
	{"Pulsar", pulsarLetters},
}

var deadTable = sqlq.Standard("bench_dead", "orders")

// deadRows fills a dead-letter group in the table of a queue.
func deadRows(ctx context.Context, queue interface {
	sqlq.Queue
	deadletter.Source
	CreateTable(context.Context) error
}, n int, end func(),
) (deadletter.Queue, string, func(), error) {
	err := queue.CreateTable(ctx)
	if err == nil {
		err = publishDead(ctx, queue, "orders.dead", n)
	}
	return queue.DeadLetters("orders.dead"), "orders", end, err
}

func (s mysqlServer) letters(ctx context.Context, n int) (deadletter.Queue, string, func(), error) {
	plain, db, err := s.without(ctx, deadTable.Name, mysql.Options{})
	if err != nil {
		return nil, "", nil, err
	}
	defer plain.Close()
	return deadRows(ctx, db.Queue(deadTable), n, func() { db.Close() })
}

func rabbitLetters(ctx context.Context, kind string, n int) (deadletter.Queue, string, func(), error) {
	s, err := findRabbit()
	if err != nil {
		return nil, "", nil, err
	}
	home, _, endHome, err := s.declare(kind)
	if err != nil {
		return nil, "", nil, err
	}
	dead, _, endDead, err := s.declare(kind)
	if err != nil {
		return nil, "", nil, err
	}
	broker, err := rabbit.New(rabbit.Config{URLs: []string{s.url}, Logger: slog.New(slog.DiscardHandler)})
	if err == nil {
		err = publishDead(ctx, &rabbit.Publisher{Broker: broker}, dead, n)
	}
	return broker.DeadLetters(dead), home, func() {
		broker.Close(context.Background())
		endHome()
		endDead()
	}, err
}

func pulsarLetters(ctx context.Context, n int) (deadletter.Queue, string, func(), error) {
	s, err := findPulsar()
	if err != nil {
		return nil, "", nil, err
	}
	c, err := s.client()
	if err != nil {
		return nil, "", nil, err
	}
	defer c.Close()
	home, err := s.topic(ctx, c, 0, false)
	if err != nil {
		return nil, "", nil, err
	}
	dead, err := s.topic(ctx, c, n, false)
	if err != nil {
		return nil, "", nil, err
	}
	broker, err := pulsar.New(pulsar.Config{URL: s.url, Token: s.token, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		return nil, "", nil, err
	}
	source := &pulsar.Subscription{Broker: broker, Topic: home, SubscriptionName: pulsarSubscription}
	return source.DeadLetters(dead), home, func() { broker.Close(context.Background()) }, nil
}

// publishDead publishes n dead letters to a destination.
func publishDead(ctx context.Context, to settle.Publisher, place string, n int) error {
	for first := 0; first < n; first += 1000 {
		batch := make([]settle.Message, min(1000, n-first))
		for i := range batch {
			batch[i] = settle.Message{To: place, ID: strconv.Itoa(first + i), Body: payload}
		}
		if err := to.Publish(ctx, batch...); err != nil {
			return err
		}
	}
	return nil
}

func manyLetters(ctx context.Context, w *sheet, scale int) error {
	n := letters / scale
	fmt.Fprintf(w, "List pages of %d from %s dead letters, %d times each. Then redrive all of them.\n\n", letterPage, thousands(float64(n)), pageReadings)
	rows := [][]string{{"backend", "first page", "second page", "newest page", "redrive", "redriven/s"}}
	for _, g := range deadBackends {
		cells, err := g.measure(ctx, w, n)
		var none noServiceError
		switch {
		case errors.As(err, &none):
			cells = []string{none.what, "", "", "", ""}
		case err != nil:
			return fmt.Errorf("%s: %w", g.name, err)
		}
		rows = append(rows, append([]string{g.name}, cells...))
	}
	table(w, rows)
	return nil
}

func (g deadBackend) measure(ctx context.Context, w *sheet, n int) ([]string, error) {
	dead, home, end, err := g.fill(ctx, n)
	if end != nil {
		defer end()
	}
	if err != nil {
		return nil, err
	}
	first, after, err := readPage(ctx, dead, deadletter.Query{})
	if err != nil {
		return nil, err
	}
	next, _, err := readPage(ctx, dead, deadletter.Query{After: after})
	if err != nil {
		return nil, err
	}
	newest, _, err := readPage(ctx, dead, deadletter.Query{Newest: true})
	if err != nil {
		return nil, err
	}
	start := time.Now()
	result, err := deadletter.SendBack(ctx, dead, deadletter.Filter{AllowLive: true}, deadletter.Options{To: home})
	took := time.Since(start)
	if err == nil && result.Done != n {
		err = fmt.Errorf("%d of %d letters were sent back, and %d refused", result.Done, n, result.Refused)
	}
	w.keepTimes(g.name, "first page", first.low, first.median, first.high)
	w.keep(g.name, "letters sent back a second", float64(n)/took.Seconds())
	return []string{first.String(), next.String(), newest.String(), took.Round(100 * time.Millisecond).String(), fmt.Sprintf("%.0f", float64(n)/took.Seconds())}, err
}

// reading is the median and the range of the time to read one page.
type reading struct{ median, low, high time.Duration }

func (r reading) String() string {
	if r.median == 0 {
		return "unsupported"
	}
	round := func(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }
	return fmt.Sprintf("%v (%v–%v)", round(r.median), round(r.low), round(r.high))
}

// readPage reads one page several times, and returns the ID after which the next page starts. The
// reading is zero if the broker does not support the query.
func readPage(ctx context.Context, dead deadletter.Queue, query deadletter.Query) (reading, string, error) {
	query.Limit = letterPage
	query.AllowLive = true // publishDead publishes the messages directly
	var all []time.Duration
	var after string
	for range pageReadings {
		start := time.Now()
		page, next, err := deadletter.List(ctx, dead, query)
		if errors.Is(err, errors.ErrUnsupported) {
			return reading{}, "", nil
		}
		if err != nil {
			return reading{}, "", err
		}
		if len(page) != letterPage {
			return reading{}, "", fmt.Errorf("a page has %d letters", len(page))
		}
		all = append(all, time.Since(start))
		after = next
	}
	median := medianOf(all) // also sorts all
	return reading{median, all[0], all[len(all)-1]}, after, nil
}
