package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/faults"
)

// This file measures consumers that reach their server across a simulated network.

// networkDelay applies in each direction. Timers fire late, so a round trip takes about 2.5 ms.
// Use whole milliseconds: an idle Go process rounds its sleeps up to them.
const networkDelay = time.Millisecond

// network starts a delaying proxy for a URL or DSN.
func network(server string) (*faults.Line, error) {
	line, err := faults.Listen("127.0.0.1:0", server)
	if err != nil {
		return nil, err
	}
	line.Delay(networkDelay)
	return line, nil
}

func networkParts() []part {
	return []part{
		postgresDatabase.networkPart(presetWorkers),
		postgresDatabase.networkPart(50),
		mysqlDatabase.networkPart(presetWorkers),
		mysqlDatabase.networkPart(50),
		wrappedEnqueuePart(),
		wrappedConsumePart(),
		rabbitNetworkPart(),
	}
}

func (d database) networkPart(workers int) part {
	const takes = 10 * time.Millisecond
	consumer := func(prefetch int) tableConsumer {
		options := jobOptions(workers)
		options.MaxCrashes = 3 // as in the app; nothing is claimed ahead by default without it
		options.Prefetch = prefetch
		return func(ctx context.Context, t *queueTable, n int) error {
			line, err := network(os.Getenv(d.variable))
			if err != nil {
				return err
			}
			defer line.Close()
			db, err := d.deploy(line.URL(), true)
			if err != nil {
				return err
			}
			defer db.close()
			return drain(ctx, new(settle.Runtime), n, db.queue(t.queue.Table()), options, takes)
		}
	}
	ahead := jobsTable()
	ahead.ClaimAhead = workers
	return headlinePart(networkSet, fmt.Sprint(d.name, "-", workers), d.about, comparison{
		name:     fmt.Sprintf("%s, %d workers, %d ms handlers", d.title, workers, takes.Milliseconds()),
		messages: 50 * workers, span: 3, base: "settle", ideal: float64(workers) / takes.Seconds(),
		contestants: []contestant{
			{name: "settle", prepare: d.consume(jobsTable(), consumer(0))},
			{name: fmt.Sprint("ClaimAhead ", workers), prepare: d.consume(ahead, consumer(0))},
			{name: fmt.Sprint("Prefetch ", workers), prepare: d.consume(jobsTable(), consumer(workers))},
		},
	})
}

func rabbitNetworkPart() part {
	return headlinePart(networkSet, "rabbit", aboutRabbit, comparison{
		name:     fmt.Sprintf("RabbitMQ quorum queue, %d workers, prefetch %d", presetWorkers, defaultPrefetch),
		messages: 3000, span: 1.5, base: "amqp091-go",
		work: "settle has the settings of `presets-rabbit-32`. The raw client acks each message.",
		contestants: []contestant{
			{name: "settle", prepare: remoteRabbit(rabbitServer.settleJobs)},
			{name: "amqp091-go", role: roleRaw, prepare: remoteRabbit(func(s rabbitServer, ctx context.Context, n int) (run, error) {
				return consumeQuorum(s.raw(1))(ctx, n)
			})},
		},
	})
}

// remoteRabbit prepares runs that reach RabbitMQ across the network, with the default prefetch.
func remoteRabbit(prepare func(rabbitServer, context.Context, int) (run, error)) func(context.Context, int) (run, error) {
	return func(ctx context.Context, n int) (run, error) {
		line, err := network(configuredRabbit.url)
		if err != nil {
			return run{}, err
		}
		r, err := prepare(rabbitServer{url: line.URL(), prefetch: defaultPrefetch}, ctx, n)
		if err != nil {
			line.Close()
			return run{}, err
		}
		end := r.end
		r.end = func() {
			end()
			line.Close()
		}
		return r, nil
	}
}
