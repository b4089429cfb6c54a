package outbox_test

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// This file runs real relays on PostgreSQL and the fake clock, against a broker with a fault.

// fixedSeeds are the seeds that the suites run. A change to newScenario gives them other scenarios.
var fixedSeeds = []uint64{
	1,     // two relays with a broker's Publisher: a silent partition
	4,     // a missing queue, keys that span destinations and a crash
	6,     // every record is forbidden, and some are at fault themselves
	10,    // a throttled topic with a backlog
	20,    // three relays: a slow queue and a restart
	26,    // a custom publisher with a silent destination
	40,    // an unreachable broker
	45,    // a full queue with a backlog
	58386, // the first emails arrive behind a silent partition's backlog
}

// TestSimulation_KeepsPromises runs the fixed seeds. With SETTLE_SEED it runs that seed, or a range such as
// 1-200. With SETTLE_EXPLORE it runs new seeds for that long.
func TestSimulation_KeepsPromises(t *testing.T) {
	services.Extended(t)
	services.URL(t, services.Postgres)
	run := func(seed uint64) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Logf("to repeat this run: SETTLE_SEED=%d go test -count=1 -run TestSimulation_KeepsPromises ./sqlq/outbox", seed)
			simulate(t, newScenario(seed))
		})
	}
	if text := os.Getenv("SETTLE_SEED"); text != "" {
		var first, last uint64
		n, _ := fmt.Sscanf(text, "%d-%d", &first, &last)
		require.Positive(t, n, "SETTLE_SEED must be a positive integer, or a range such as 1-200")
		for seed := first; seed <= max(first, last); seed++ {
			run(seed)
		}
		return
	}
	if text := os.Getenv("SETTLE_EXPLORE"); text != "" {
		length, err := time.ParseDuration(text)
		require.NoError(t, err, "SETTLE_EXPLORE must be a duration, such as 30m")
		for began := time.Now(); time.Since(began) < length; {
			run(uint64(rand.Uint32()))
		}
		return
	}
	for _, seed := range fixedSeeds {
		run(seed)
	}
}

func TestSimulation_ScriptedFaults(t *testing.T) {
	services.Extended(t)
	for name, s := range map[string]scenario{
		"a throttled topic": {
			backlog: 160, emails: 1, fault: fault{condition: throttled, latency: leastRate, until: permanently},
		},
		"a throttled topic and three relays": {
			relays: 3, backlog: 160, emails: 1, fault: fault{condition: throttled, latency: leastRate, until: permanently},
		},
		"a silent broker": {
			emails: 2, reports: 2, fault: fault{condition: silent, whole: true, from: 2 * time.Second, until: 21 * time.Second},
		},
		"a partition without a leader": {
			keying: uniqueKeys, emails: 3, reports: 16, fault: fault{condition: silent, someKeys: true, until: 25 * time.Second},
		},
		"a queue that stays missing": {
			maxSends: 3, backlog: 100, emails: 1, length: time.Minute, fault: fault{condition: absent, until: permanently},
		},
		"a queue that stays full": {
			maxSends: 3, backlog: 100, emails: 1, length: time.Minute, fault: fault{condition: full, until: permanently},
		},
		"a queue that stays silent": {
			maxSends: 2, backlog: 100, emails: 1, length: 2 * time.Minute, fault: fault{condition: silent, until: permanently},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s.wiring = byQueue
			s.relays = max(s.relays, 1)
			s.length = max(s.length, 24*time.Second)
			simulate(t, s)
		})
	}
}

// A simulation is one run of a scenario.
type simulation struct {
	scenario
	t       *testing.T
	broker  *simulatedBroker
	connect func() *sqltest.ClockLine
	log     events
	maxHeld int  // the most records that the relays had in memory, of those that never failed
	updates int  // of rows in the relay table, until the fault or the scenario ended
	stuck   bool // the outbox did not become empty

	mu     sync.Mutex // guards events
	events []timedEvent
}

type timedEvent struct {
	outbox.Event
	at time.Duration
}

// A process runs one relay.
type process struct {
	line    *sqltest.ClockLine
	box     *outbox.Box
	crashed atomic.Bool
	cancel  func()
	done    sync.WaitGroup
}

func simulate(t *testing.T, s scenario) {
	simulateAnd(t, s, (*simulation).check)
}

// simulateAnd runs a scenario, and then calls check.
func simulateAnd(t *testing.T, s scenario, check func(*simulation)) {
	t.Logf("%+v", s)
	sqltest.AllowFallbacks(t) // a crash may come between a group and its parts
	sqltest.OnFakeClock(t, inPostgres, sqltest.NewDatabase(t, inPostgres), func(t *testing.T, connect func() *sqltest.ClockLine) {
		w := &simulation{scenario: s, t: t, connect: connect}
		w.broker = &simulatedBroker{fault: s.fault, distance: s.distance, start: time.Now(), busyUntil: make(map[string]time.Duration)}
		w.run()
		check(w)
		if t.Failed() {
			t.Log(w.log.log())
		}
	})
}

func (w *simulation) open(line *sqltest.ClockLine, o outbox.Options) (*postgres.DB, *outbox.Box) {
	db, err := postgres.Wrap(line.Pool, postgres.Options{Poll: 500 * time.Millisecond, Logger: slog.New(slog.DiscardHandler)})
	require.NoError(w.t, err)
	w.t.Cleanup(func() { assert.NoError(w.t, db.Close()) })
	return db, outbox.New(db, outbox.Standard("outbox"), o)
}

// countUpdates makes the table updates count the rows that the relays change.
const countUpdates = `
CREATE TABLE updates (n bigint);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO updates SELECT count(*) FROM changed; RETURN NULL; END';
CREATE TRIGGER note AFTER UPDATE ON outbox_relay REFERENCING NEW TABLE AS changed FOR EACH STATEMENT EXECUTE FUNCTION note()`

// tick is the resolution of a flow's times.
const tick = 100 * time.Millisecond

// run records the messages of the scenario, and then waits for up to five minutes until the outbox is empty.
func (w *simulation) run() {
	ctx := w.t.Context()
	random := rand.New(rand.NewPCG(w.seed, 1))
	db, box := w.open(w.connect(), outbox.Options{})
	require.NoError(w.t, box.CreateTable(ctx))
	_, err := db.Pool().Exec(ctx, countUpdates)
	require.NoError(w.t, err)
	defer w.attachEvents(db)
	var processes []*process
	defer func() {
		for _, p := range processes {
			p.cancel()
			p.done.Wait()
		}
	}()
	for range w.relays {
		processes = append(processes, w.startRelay())
	}
	for now := time.Duration(0); now < w.length; now += tick {
		if destinations := w.destinationsAt(now); len(destinations) > 0 {
			w.record(box, random, destinations)
			if w.defaults {
				processes[0].box.Wake()
			}
		}
		if now > 0 && now == w.restart {
			processes[0].end(w.crash)
			processes = append(processes, w.startRelay())
		}
		ctxtime.Sleep(ctx, tick)
		if now+tick == w.measuredUntil() {
			w.updates = sqltest.One[int](w.t, db.Database(), "SELECT coalesce(sum(n), 0)::bigint FROM updates")
		}
		if !w.defaults && (now+tick)%time.Second == 0 {
			const held = "SELECT count(*) FROM outbox_relay WHERE locked_until > now() AND reason IS NULL"
			w.maxHeld = max(w.maxHeld, sqltest.One[int](w.t, db.Database(), held))
		}
	}
	w.badRecords = false
	for w.broker.now() < w.length+5*time.Minute {
		counts, err := box.Count(ctx)
		require.NoError(w.t, err)
		if counts.Waiting == 0 {
			return
		}
		ctxtime.Sleep(ctx, 3*time.Second)
		w.record(box, random, []string{"emails"}) // a confirm shows that the broker does not reject every record
		ctxtime.Sleep(ctx, time.Second)
	}
	w.stuck = true
}

// measuredUntil returns the end of the fault, or that of the scenario if it is earlier or has no fault.
func (s scenario) measuredUntil() time.Duration {
	return min(cmp.Or(s.fault.until, s.length), s.length)
}

func (w *simulation) observe(e outbox.Event) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, timedEvent{e, w.broker.now()})
}

// attachEvents adds the events to the traces of their records.
func (w *simulation) attachEvents(db *postgres.DB) {
	rows, err := db.Pool().Query(w.t.Context(), "SELECT id::text, payload FROM outbox")
	require.NoError(w.t, err)
	byID := make(map[string]*trace)
	for rows.Next() {
		var id string
		var body []byte
		require.NoError(w.t, rows.Scan(&id, &body))
		n, err := strconv.Atoi(string(body))
		require.NoError(w.t, err)
		byID[id] = w.broker.traces[n]
	}
	require.NoError(w.t, rows.Err())
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, e := range w.events {
		switch t := byID[e.Record]; e.Kind.String() { // compare-relay.sh builds this file with older commits too
		case "parked":
			t.parked = append(t.parked, e.at)
		case "set aside":
			t.dead = true
			t.sends = e.Sends
		}
	}
}

// record records one message for each of the destinations.
func (w *simulation) record(box *outbox.Box, random *rand.Rand, destinations []string) {
	b := w.broker
	var msgs []settle.Message
	var previous *trace
	b.mu.Lock()
	for _, to := range destinations {
		m := w.message(random, len(b.traces), to)
		m.Body = []byte(m.ID)
		msgs = append(msgs, m)
		previous = &trace{Message: m, recorded: b.now(), previous: previous}
		b.traces = append(b.traces, previous)
	}
	b.mu.Unlock()
	for some := range slices.Chunk(msgs, 1500) { // the fake clock's connection limits the size of a request
		require.NoError(w.t, box.Publisher().Publish(w.t.Context(), some...))
	}
}

func (w *simulation) startRelay() *process {
	p := &process{line: w.connect()}
	_, box := w.open(p.line, outbox.Options{Logger: w.log.options().Logger, Observe: func(e outbox.Event) {
		if !p.crashed.Load() {
			w.observe(e)
		}
	}})
	connect := func() settle.Publisher { return &connection{simulatedBroker: w.broker, process: p} }
	p.box = box
	relay := &outbox.Relay{Box: box, Publisher: connect(), Done: outbox.OnConfirm, MaxSends: w.maxSends}
	if !w.defaults {
		relay.Batch = simulatedBatch
		relay.PublishTimeout = simulatedTimeout
		relay.Lease = simulatedLease
		relay.MaxBackoff = simulatedBackoff
	}
	switch w.wiring {
	case byQueue:
		relay.Publisher = twoQueues(connect(), connect())
	case ofBroker:
		relay.Publisher = brokerPublisher(connect())
	}
	ctx, cancel := context.WithCancel(w.t.Context())
	p.cancel = cancel
	p.done.Go(func() { assert.NoError(w.t, relay.Run(ctx)) })
	return p
}

// end stops the process, or cuts it off from the database and the broker.
func (p *process) end(crash bool) {
	if crash {
		p.crashed.Store(true)
		p.line.Refuse()
		p.line.Sever()
	}
	p.cancel()
}
