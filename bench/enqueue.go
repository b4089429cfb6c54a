package main

import (
	"context"
	"slices"
	"sync/atomic"

	"github.com/settlemq/settle"
)

// messageType is the type of every message in the headline parts, and typeHeader is its form in the
// headers column of a queue table.
const (
	messageType = "bench"
	typeHeader  = `{"` + settle.HeaderType + `":"` + messageType + `"}`
)

// enqueueParts returns the headline parts that publish.
func enqueueParts() []part {
	type entry struct {
		name string
		role role
		open func(context.Context) (sink, error)
	}
	row := func(name string, about func(context.Context) (string, error), title, work string, messages, callers, batch int, entries ...entry) part {
		c := comparison{name: title, work: work, messages: messages, base: entries[1].name}
		for _, e := range entries {
			c.contestants = append(c.contestants, contestant{name: e.name, role: e.role, prepare: enqueue(e.open, callers, batch)})
		}
		if name == "pulsar" {
			c.warmUps = 1
		}
		return headlinePart(enqueueSet, name, about, c)
	}
	batch := func(d database, work string, others ...entry) part {
		return row(d.name+"-batch", d.about, d.title+", 1,000 per call", work, 10_000, 1, 1000,
			append([]entry{{"settle", roleSettle, d.settleSink}}, others...)...)
	}
	single := func(d database, name, title string, messages, callers int, others ...entry) part {
		return row(d.name+"-"+name, d.about, d.title+", one per call, "+title, "", messages, callers, 1,
			append([]entry{{"settle", roleSettle, d.settleSink}, {"INSERT", roleRaw, d.insertSink(standardTable())}}, others...)...)
	}
	multiRow := func(d database) entry { return entry{"multi-row INSERT", roleRaw, d.insertSink(standardTable())} }
	watermill := func(open func(context.Context) (sink, error)) entry { return entry{"Watermill", rolePeer, open} }
	river := entry{"River", rolePeer, riverSink}
	pg := postgresDatabase
	return []part{
		batch(pg, "River uses `InsertManyFast`. Watermill uses its queue schema.", entry{"COPY", roleRaw, copySink}, river, watermill(watermillPostgresSink)),
		single(pg, "concurrent", "64 goroutines", 2000, 64, river),
		single(pg, "single", "1 goroutine", 300, 1, river),
		headlinePart(enqueueSet, "postgres-unique", pg.about, comparison{
			name: "PostgreSQL, 100 unique keys per call", messages: 8000, base: "INSERT ON CONFLICT",
			work: "8 goroutines publish, and the second half of the messages are duplicates. River uses `InsertMany` with `UniqueOpts`.",
			contestants: []contestant{
				{name: "settle", prepare: keyed(settleKeys, 100)},
				{name: "INSERT ON CONFLICT", role: roleRaw, prepare: keyed(keysByHand, 100)},
				{name: "River", role: rolePeer, prepare: keyed(riverKeys, 100)},
			},
		}),
		batch(mysqlDatabase, "Watermill's table does less work: it is a log with only a primary key. settle's also has an index for claims and one for unique keys, "+
			"so the multi-row INSERT into that table is the fair comparison.", multiRow(mysqlDatabase), watermill(configuredMySQL.watermillSink)),
		single(mysqlDatabase, "concurrent", "64 goroutines", 1000, 64),
		batch(mariadbDatabase, "As on MySQL, Watermill's table has two indexes fewer.", multiRow(mariadbDatabase), watermill(configuredMariaDB.watermillSink)),
		batch(sqliteDatabase, "goqite calls `SendTx` 1,000 times in one transaction.", multiRow(sqliteDatabase), entry{"goqite", rolePeer, goqiteSink}),
		row("rabbit", aboutRabbit, "RabbitMQ quorum queue, 1,000 per call",
			"Messages are persistent, mandatory and confirmed. Watermill waits for each confirm, so it spreads a call over 64 channels.",
			3000, 1, 1000,
			entry{"settle", roleSettle, settleRabbitSink}, entry{"amqp091-go", roleRaw, rawRabbitSink}, watermill(watermillRabbitSink)),
		row("pulsar", aboutPulsar, "Pulsar, 1,000 per call", "Both sides batch up to 1,000 messages and wait for the receipts. The raw client calls `SendAsync` and `Flush`.", 10_000, 1, 1000,
			entry{"settle", roleSettle, settlePulsarSink}, entry{"pulsar-client-go", roleRaw, rawPulsarSink}),
	}
}

// sink is an empty queue and one way to publish to it.
type sink struct {
	// send publishes n messages in one call and returns when they are committed or confirmed.
	send  func(ctx context.Context, n int) error
	count counter
	end   func()
}

// enqueue prepares runs in which callers goroutines publish batch messages per call.
func enqueue(open func(context.Context) (sink, error), callers, batch int) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		s, err := open(ctx)
		if err != nil {
			return run{}, err
		}
		warmUp := 2 * callers * batch // opens connections and prepares statements
		if err := s.publish(ctx, warmUp, callers, batch); err != nil {
			s.end()
			return run{}, err
		}
		return run{
			do:    func(ctx context.Context) error { return s.publish(ctx, n, callers, batch) },
			check: s.count.is(warmUp + n), end: s.end,
		}, nil
	}
}

// publish sends n messages.
func (s sink) publish(ctx context.Context, n, callers, batch int) error {
	var next atomic.Int64
	return loop(callers, func() (bool, error) {
		left := n - int(next.Add(int64(batch))) + batch
		if left <= 0 {
			return false, nil
		}
		return true, s.send(ctx, min(left, batch))
	})
}

// typedMessages returns n messages with a type and a body.
func typedMessages(n int) []settle.Message {
	return slices.Repeat([]settle.Message{{Type: messageType, Body: payload}}, n)
}

// sendTo returns the send function of a settle publisher.
func sendTo(p settle.Publisher) func(context.Context, int) error {
	return func(ctx context.Context, n int) error { return p.Publish(ctx, typedMessages(n)...) }
}
