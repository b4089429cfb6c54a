package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"runtime/pprof"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

var queuesPart = part{name: "queues", extras: []extra{{"many idle queues in a process", manyQueues}}}

const (
	queueWorkers = 8
	calming      = 5 * time.Second // the wait before that, for the first claims to finish
	idleFor      = 20 * time.Second
)

// manyQueuesBackend is a backend on which one process consumes many queues.
type manyQueuesBackend struct {
	name string
	n    int
	open func(ctx context.Context, n int) (queueSet, error)
}

// queueSet is the open queues of a manyQueuesBackend.
type queueSet struct {
	queue      func(i int) settle.Source            // returns the queue with that number
	statements func(context.Context) (int64, error) // counts the statements sent to the server; nil if unknown
	end        func()                               // optional cleanup
}

var manyQueuesBackends = []manyQueuesBackend{
	{"PostgreSQL", 500, postgresCrowd(postgres.Options{})},
	{"PostgreSQL", 5000, postgresCrowd(postgres.Options{})},
	{"PostgreSQL with Notify", 500, postgresCrowd(postgres.Options{Notify: true})},
	{"MySQL", 500, configuredMySQL.manyQueues},
	{"MariaDB", 500, configuredMariaDB.manyQueues},
	{"MySQL, delayed rows", 500, configuredMySQL.delayedCrowd},
	{"MariaDB, delayed rows", 500, configuredMariaDB.delayedCrowd},
	{"SQLite", 500, sqliteCrowd},
	{"RabbitMQ, classic", 500, rabbitCrowd},
	{"RabbitMQ, classic, 5 brokers", 5000, rabbitCrowd},
	{"Pulsar", 500, pulsarCrowd},
}

const (
	crowdTable      = "bench_queues"
	crowdDelayed    = 200 // rows per queue
	crowdPriorities = 10
)

func crowdQueue(i int) sqlq.Table { return sqlq.Standard(crowdTable, fmt.Sprint("queue-", i)) }

func postgresCrowd(o postgres.Options) func(context.Context, int) (queueSet, error) {
	return func(ctx context.Context, _ int) (queueSet, error) {
		plain, err := postgresWithout(ctx, crowdTable, postgres.Options{})
		if err != nil {
			return queueSet{}, err
		}
		plain.Close()
		dsn, err := postgresDSN()
		if err != nil {
			return queueSet{}, err
		}
		w, dsn, err := newWire(dsn)
		if err != nil {
			return queueSet{}, err
		}
		db, err := postgres.Open(dsn, o)
		if err != nil {
			w.close()
			return queueSet{}, err
		}
		return queueSet{
			queue:      func(i int) settle.Source { return db.Queue(crowdQueue(i)) },
			statements: func(context.Context) (int64, error) { return w.statements.Load(), nil },
			end: func() {
				db.Close()
				w.close()
			},
		}, db.Queue(crowdQueue(0)).CreateTable(ctx)
	}
}

func (s mysqlServer) manyQueues(ctx context.Context, _ int) (queueSet, error) {
	return s.openQueueSet(ctx, crowdQueue)
}

// delayedCrowd fills each queue with delayed rows of several priorities.
func (s mysqlServer) delayedCrowd(ctx context.Context, n int) (queueSet, error) {
	h, err := s.openQueueSet(ctx, func(i int) sqlq.Table {
		t := crowdQueue(i)
		t.Priority = "priority"
		return t
	})
	later := make([]settle.Message, crowdDelayed)
	for i := range later {
		later[i] = settle.Message{Priority: i % crowdPriorities, Delay: time.Hour}
	}
	for i := 0; i < n && err == nil; i++ {
		err = h.queue(i).(settle.Publisher).Publish(ctx, later...)
	}
	return h, err
}

func (s mysqlServer) openQueueSet(ctx context.Context, table func(int) sqlq.Table) (queueSet, error) {
	plain, db, err := s.without(ctx, crowdTable, mysql.Options{})
	if err != nil {
		return queueSet{}, err
	}
	defer plain.Close()
	return queueSet{
		queue:      func(i int) settle.Source { return db.Queue(table(i)) },
		statements: func(ctx context.Context) (int64, error) { return s.status(ctx, "Com_select") },
		end:        func() { db.Close() },
	}, db.Queue(table(0)).CreateTable(ctx)
}

func sqliteCrowd(ctx context.Context, _ int) (queueSet, error) {
	path, remove, err := file()
	if err != nil {
		return queueSet{}, err
	}
	db, err := sqlite.Open(path, sqlite.Options{})
	if err != nil {
		return queueSet{}, err
	}
	return queueSet{
		queue: func(i int) settle.Source { return db.Queue(crowdQueue(i)) },
		end: func() {
			db.Close()
			remove()
		},
	}, db.Queue(crowdQueue(0)).CreateTable(ctx)
}

// aBroker is the number of queues per connection. The server allows 2,047 channels on one.
const aBroker = 1000

func rabbitCrowd(_ context.Context, n int) (h queueSet, err error) {
	s, err := findRabbit()
	if err != nil {
		return queueSet{}, err
	}
	_, ch, end, err := s.declare("classic")
	if err != nil {
		return queueSet{}, err
	}
	name := func(i int) string { return fmt.Sprint("bench-queue-", i) }
	var brokers []*rabbit.Broker
	h.end = func() {
		for _, b := range brokers {
			b.Close(context.Background())
		}
		for i := range n {
			ch.QueueDelete(name(i), false, false, false)
		}
		end()
	}
	for i := range n {
		if _, err := ch.QueueDeclare(name(i), true, false, false, false, nil); err != nil {
			return h, err
		}
		if i%aBroker == 0 {
			b, err := rabbit.New(rabbit.Config{URLs: []string{s.url}, Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				return h, err
			}
			brokers = append(brokers, b)
		}
	}
	h.queue = func(i int) settle.Source { return &rabbit.ClassicQueue{Broker: brokers[i/aBroker], Queue: name(i)} }
	return h, nil
}

func pulsarCrowd(_ context.Context, n int) (queueSet, error) {
	s, err := findPulsar()
	if err != nil {
		return queueSet{}, err
	}
	b, err := s.broker()
	if err != nil {
		return queueSet{}, err
	}
	run := time.Now().UnixNano()
	name := func(i int) string { return fmt.Sprintf("bench-queue-%d-%d", run, i) }
	return queueSet{
		queue: func(i int) settle.Source { return pulsarSource(b, name(i)) },
		end: func() {
			b.Close(context.Background())
			for i := range n {
				s.drop(name(i))
			}
		},
	}, nil
}

func manyQueues(ctx context.Context, w *sheet, scale int) error {
	fmt.Fprintf(w, "One process opens many queues with %d workers each, and then idles for %v. The queues are empty, or have %d delayed rows of %d priorities. "+
		"Goroutines and heap are per queue. CPU and statements are for all queues together.\n\n",
		queueWorkers, idleFor, crowdDelayed, crowdPriorities)
	rows := [][]string{{"backend", "queues", "start time", "goroutines", "client goroutines", "heap", "CPU", "statements/s"}}
	for _, c := range manyQueuesBackends {
		cells, err := c.measure(ctx, w, max(c.n/scale, 1))
		var none noServiceError
		switch {
		case errors.As(err, &none):
			cells = []string{none.what, "", "", "", "", ""}
		case err != nil:
			return fmt.Errorf("%s: %w", c.name, err)
		}
		rows = append(rows, append([]string{c.name, fmt.Sprint(max(c.n/scale, 1))}, cells...))
	}
	table(w, rows)
	return nil
}

// inUse returns the size of the heap after a collection.
func inUse() int64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

func (c manyQueuesBackend) measure(ctx context.Context, w *sheet, n int) (cells []string, err error) {
	h, err := c.open(ctx, n)
	if h.end != nil {
		defer h.end()
	}
	if err != nil {
		return nil, err
	}
	all := runtime.NumGoroutine()
	ours := ourGoroutines()
	heap := inUse()
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler), StartTimeout: 5 * time.Minute} // the start is measured, however slow it is
	for i := range n {
		rt.Handle(h.queue(i), func(context.Context, *settle.Delivery) settle.Outcome { return settle.Ack() }, settle.Options{Workers: queueWorkers})
	}
	running, stop := context.WithCancel(ctx)
	ended := make(chan error, 1)
	began := time.Now()
	go func() { ended <- rt.Run(running) }()
	defer func() {
		stop()
		err = errors.Join(err, <-ended)
	}()
	for rt.Ready() != nil {
		select {
		case failed := <-ended:
			ended <- nil
			return nil, failed
		case <-time.After(10 * time.Millisecond):
		}
	}
	took := time.Since(began)
	wait(ctx, calming)
	before := int64(0)
	used := cpuTime()
	if h.statements != nil {
		if before, err = h.statements(ctx); err != nil {
			return nil, err
		}
	}
	began = time.Now()
	wait(ctx, idleFor)
	cpu := cpuTime() - used
	row := fmt.Sprintf("%s, %d", c.name, n)
	ours = ourGoroutines() - ours
	goroutines := float64(ours) / float64(n)
	clients := float64(runtime.NumGoroutine()-all-ours) / float64(n)
	kB := float64(inUse()-heap) / float64(n) / 1000
	w.keep(row, "started in, s", took.Seconds())
	w.keep(row, "goroutines a queue", goroutines)
	w.keep(row, "heap a queue, kB", kB)
	sent := ""
	if h.statements != nil {
		after, err := h.statements(ctx)
		if err != nil {
			return nil, err
		}
		rate := float64(after-before) / time.Since(began).Seconds()
		w.keep(row, "statements a second", rate)
		sent = fmt.Sprintf("%.1f", rate)
	}
	return []string{
		took.Round(10 * time.Millisecond).String(), fmt.Sprintf("%.1f", goroutines), fmt.Sprintf("%.1f", clients),
		fmt.Sprintf("%.1f kB", kB), fmt.Sprintf("%.1f %%", 100*cpu.Seconds()/idleFor.Seconds()), sent,
	}, nil
}

// ourGoroutines counts the goroutines that run code of this library.
func ourGoroutines() (n int) {
	var stacks strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&stacks, 1) // writes each distinct stack once, after its count
	_, all, _ := strings.Cut(stacks.String(), "\n")
	for stack := range strings.SplitSeq(all, "\n\n") {
		var many int
		if _, err := fmt.Sscan(stack, &many); err == nil && strings.Contains(stack, "\tgithub.com/settlemq/settle") {
			n += many
		}
	}
	return n
}
