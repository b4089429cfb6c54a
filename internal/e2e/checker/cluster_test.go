package checker

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/rabbit"
)

// cluster is the servers and the worker processes of one run, and the history that they produce. The
// test reaches the servers directly, and the workers reach them through proxies.
type cluster struct {
	setup
	server  services.Service
	t       *testing.T
	random  *rand.Rand
	journal *history.Journal
	history *history.History

	db      *database
	backend backend
	kafka   *kgo.Client // nil on other backends
	// enqueuer is the test's client. In an app on a broker, it publishes through Jobs and the workers' proxy.
	enqueuer backend

	proxied                  setup
	databaseLine, brokerLine *faults.Line     // nil for SQLite, and in TestHistory for Pulsar and Kafka
	slowLine                 *faults.Database // databaseLine, in a run with slowDatabase

	processes    []*process // the live ones
	spawned      int
	broken       bool // new processes belong to a bad deploy
	upgraded     bool // in a rolling deploy of workflows, new processes are not the last release
	disconnected bool // a fault has also disconnected the test's publisher
}

// process is a worker process. ready reports that it has started a probe job.
type process struct {
	*sqltest.Process
	id              int
	outdated, ready bool
	released        bool         // it runs the last release
	line            *faults.Line // replaces databaseLine in a run with lostHosts
	exited          atomic.Bool
}

var queueNumber atomic.Int64

// usualServers has the server of each backend but SQLite.
var usualServers = map[feature]services.Service{
	onPostgres: services.Postgres, onMySQL: services.MySQL, onMariaDB: services.MariaDB,
	onQuorum: services.Rabbit, onClassic: services.Rabbit, onPulsar: services.Pulsar, onKafka: services.Kafka,
}

// newCluster prepares a run whose queue is on the given server.
func newCluster(t *testing.T, c config, server services.Service, random *rand.Rand) *cluster {
	s := setup{Config: c, Name: fmt.Sprintf("checker-%d-%d", os.Getpid(), queueNumber.Add(1)), Dir: t.TempDir()}
	kinds := map[feature]string{onPostgres: sqltest.Postgres, onMySQL: sqltest.MySQL, onMariaDB: sqltest.MariaDB, onSQLite: sqltest.SQLite}
	if c.has(tables...) {
		s.Database = kinds[c[0]]
		s.DatabaseURL = sqltest.NewDatabaseOn(t, s.Database, server)
	} else {
		nodes := services.URLs(t, server)
		s.BrokerURL = nodes[0]
		s.OtherNodes = nodes[1:]
		s.Database = kinds[servers[random.IntN(len(servers))]]
		s.DatabaseURL = sqltest.NewDatabase(t, s.Database)
	}
	if server == services.Pulsar {
		s.BrokerToken = services.PulsarToken(t)
		s.Name = services.PulsarTopic(s.Name)
	} else if c.has(onPulsar) {
		s.Name = "public/default/" + s.Name
	}
	cl := &cluster{setup: s, proxied: s, server: server, t: t, random: random, history: history.New(s.model())}
	switch {
	case c.has(slowDatabase):
		cl.slowLine = faults.ProxyDatabase(t, s.DatabaseURL)
		cl.databaseLine = cl.slowLine.Line
	case c.has(laggingReads):
		cl.databaseLine = faults.Proxy(t, behindStandby(t, &cl.setup, server))
		s = cl.setup
	case s.Database != sqltest.SQLite:
		cl.databaseLine = faults.Proxy(t, s.DatabaseURL)
	}
	if cl.databaseLine != nil {
		cl.proxied.DatabaseURL = cl.databaseLine.URL()
	}
	switch {
	case len(s.OtherNodes) > 0:
	case c.has(onPulsar) && c.has(defaultTimes):
		faults.Exclusive(t, string(server)+"-proxy") // the server advertises one port for it
		cl.brokerLine = faults.ProxyAt(t, services.PulsarProxy(t, server), s.BrokerURL)
	case c.has(onKafka) && c.has(defaultTimes), c.has(rabbitMQ...):
		cl.brokerLine = faults.Proxy(t, s.BrokerURL)
	}
	if cl.brokerLine != nil {
		cl.proxied.BrokerURL = cl.brokerLine.URL()
		cl.proxied.ViaProxy = true
	}
	if c.has(useExisting) {
		cl.declarePlainQueue()
	}
	if c.has(onKafka) {
		cl.createTopics()
	}
	var err error
	cl.journal, err = history.Open(filepath.Join(s.Dir, "journal"), 0)
	require.NoError(t, err)
	cl.db, err = s.openDatabase()
	require.NoError(t, err)
	cl.backend, err = s.openBackend(cl.db)
	require.NoError(t, err)
	t.Cleanup(cl.close)
	cl.enqueuer = cl.backend
	if c.enqueuesToJobs() {
		cl.enqueuer, err = cl.proxied.openBackend(cl.db)
		require.NoError(t, err)
		cl.enqueuer.publisher = cl.enqueuer.source.(jobsQueue)
		t.Cleanup(func() { assert.NoError(t, cl.enqueuer.close(context.Background())) })
	}

	ctx := t.Context()
	require.NoError(t, cl.db.queue(s.probeTable(0)).CreateTable(ctx))
	if !c.has(inApp) { // an app creates its own tables
		require.NoError(t, cl.db.control(cl.setup).CreateTable(ctx))
	}
	if !c.has(inApp) && c.has(tables...) {
		require.NoError(t, cl.db.queue(s.table()).CreateTable(ctx))
	}
	if c.has(inboxTx) {
		require.NoError(t, cl.db.createInbox(ctx))
	}
	sqltest.Exec(t, cl.db.Database(), "CREATE TABLE effects (message integer NOT NULL)")
	if c.has(durableSteps) {
		sqltest.Exec(t, cl.db.Database(), "CREATE TABLE step_effects (message integer NOT NULL)")
	}
	if c.has(jobBatches) {
		require.NoError(t, s.jobBatches(cl.db).CreateTable(ctx))
	}
	return cl
}

func (cl *cluster) close() {
	assert.NoError(cl.t, cl.backend.close(context.Background()))
	assert.NoError(cl.t, cl.db.Close())
	assert.NoError(cl.t, cl.journal.Close())
	switch {
	case cl.Config.has(onPulsar):
		cl.pulsarAdmin(http.MethodDelete, cl.Name+"?force=true")
		cl.pulsarAdmin(http.MethodDelete, cl.secondName()+"?force=true")
		cl.pulsarAdmin(http.MethodDelete, cl.Name+"-checker-retry?force=true")
		cl.pulsarAdmin(http.MethodDelete, cl.deadLetter()+"?force=true")
		cl.pulsarAdmin(http.MethodDelete, cl.deadLetter()+"-crashes?force=true")
	case cl.Config.has(rabbitMQ...):
		cl.deleteQueues()
	}
}

// pulsarAdmin ignores errors: a topic that remains or is not unloaded breaks no rule.
func (cl *cluster) pulsarAdmin(method, path string) {
	request, err := http.NewRequest(method, services.PulsarAdmin(cl.t, cl.server)+"/admin/v2/persistent/"+path, nil)
	require.NoError(cl.t, err)
	request.Header.Set("Authorization", "Bearer "+cl.BrokerToken)
	request.Close = true
	if response, err := http.DefaultClient.Do(request); err == nil {
		response.Body.Close()
	}
}

func (cl *cluster) deleteQueues() {
	conn, err := amqp.Dial(cl.BrokerURL)
	require.NoError(cl.t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(cl.t, err)
	var names []string
	if cl.Config.has(useExisting, inApp) {
		names = append(names, cl.Name, cl.secondName())
	}
	topology, err := cl.backend.source.(interface {
		Topology(settle.Options) (rabbit.Topology, error)
	}).Topology(cl.options())
	require.NoError(cl.t, err)
	for _, q := range topology.Queues {
		names = append(names, q.Name)
	}
	for _, e := range topology.Exchanges {
		require.NoError(cl.t, ch.ExchangeDelete(e.Name, false, false))
	}
	// The name of a wait queue ends in its delay: milliseconds with two significant digits.
	for unit := 1; cl.Config.has(queuePerDelay) && unit <= 100; unit *= 10 {
		for digits := 1; digits < 100; digits++ {
			names = append(names, cl.Name+".retry."+strconv.Itoa(digits*unit))
		}
	}
	for _, name := range names {
		_, err := ch.QueueDelete(name, false, false, false)
		require.NoError(cl.t, err)
	}
}

func (cl *cluster) record(kind history.Kind, id int) {
	cl.journal.Record(history.Event{Kind: kind, ID: id})
}

// count returns the number of events of a kind that have been read.
func (cl *cluster) count(kind history.Kind) (n int) {
	for _, e := range cl.history.Events {
		if e.Kind == kind {
			n++
		}
	}
	return n
}

// check applies the rules.
func (cl *cluster) check() {
	for _, v := range cl.history.Check() {
		cl.t.Error(v)
	}
}

// releasedWorker is the program of the last release, or empty unless the runs are rolling deploys.
var releasedWorker = os.Getenv("SETTLE_RELEASED_WORKER")

// program returns the program of the newest process. In a rolling deploy, every second process is the last release,
// so each restart is an upgrade or a rollback. Workflows are only upgraded, because the last release cannot read
// what they store once its last worker has gone.
func (cl *cluster) program() string {
	isReleased := cl.spawned%2 == 1
	if cl.Config.has(workflows) {
		isReleased = !cl.upgraded
	}
	if isReleased && releasedWorker != "" {
		return releasedWorker
	}
	return os.Args[0]
}

func (cl *cluster) spawn(outdated bool) {
	var line *faults.Line
	if cl.Config.has(lostHosts) {
		line = faults.Proxy(cl.t, cl.DatabaseURL)
	}
	cl.spawnBehind(line, outdated)
}

// spawnBehind starts a process with its own proxy to the database. If line is nil, it uses databaseLine.
func (cl *cluster) spawnBehind(line *faults.Line, outdated bool) *process {
	cl.spawned++
	proxied := cl.proxied
	if line != nil {
		proxied.DatabaseURL = line.URL()
	}
	require.NoError(cl.t, cl.db.queue(cl.probeTable(cl.spawned)).Publish(cl.t.Context(), settle.Message{}))
	args, err := json.Marshal(worker{setup: proxied, Process: cl.spawned, Outdated: outdated, Broken: cl.broken})
	require.NoError(cl.t, err)
	released := cl.program() != os.Args[0]
	cl.journal.Record(history.Event{Kind: history.Up, Process: cl.spawned, Released: released})
	p := &process{Process: sqltest.SpawnFrom(cl.t, cl.program(), "worker", string(args)), id: cl.spawned, outdated: outdated, released: released}
	p.line = line
	cl.processes = append(cl.processes, p)
	go func() {
		for p.Line() { // its output ends when it exits
		}
		p.exited.Store(true)
	}()
	return p
}

// databaseLines returns the proxies between the live processes and their database.
func (cl *cluster) databaseLines() (lines []*faults.Line) {
	if cl.databaseLine != nil {
		lines = append(lines, cl.databaseLine)
	}
	for _, p := range cl.processes {
		if p.line != nil {
			lines = append(lines, p.line)
		}
	}
	return lines
}

// end records kind, which is Stop, Kill or Crash, and waits for the end of the process.
func (cl *cluster) end(p *process, kind history.Kind) {
	cl.processes = slices.DeleteFunc(cl.processes, func(other *process) bool { return other == p })
	if kind != history.Crash { // the handler has recorded that
		cl.journal.Record(history.Event{Kind: kind, Process: p.id})
	}
	if kind != history.Stop {
		p.Kill()
	} else if err := p.Stop(); err != nil {
		cl.read()
		crashed := slices.ContainsFunc(cl.history.Events, func(e history.Event) bool { return e.Kind == history.Crash && e.Process == p.id })
		assert.True(cl.t, crashed, "stopping process %d: %v", p.id, err)
	}
	cl.journal.Record(history.Event{Kind: history.Down, Process: p.id})
}

// read updates the history, and replaces the processes that have crashed.
func (cl *cluster) read() {
	known := len(cl.history.Events)
	exited := slices.DeleteFunc(slices.Clone(cl.processes), func(p *process) bool { return !p.exited.Load() })
	require.NoError(cl.t, cl.journal.ReadInto(cl.history))
	for _, e := range cl.history.Events[known:] {
		require.NotEqual(cl.t, failed, e.Note, "%v", e)
		i := slices.IndexFunc(cl.processes, func(p *process) bool { return p.id == e.Process })
		switch {
		case i < 0:
		case e.Kind == history.Tick:
			cl.processes[i].ready = true
		case e.Kind == history.Crash:
			p := cl.processes[i]
			cl.end(p, history.Crash)
			cl.spawn(p.outdated)
		}
	}
	for _, p := range exited {
		require.False(cl.t, slices.Contains(cl.processes, p), "process %d ended without being stopped; see its output above", p.id)
	}
}

// await reads the journal until done reports true. It fails if the workers stop completing rounds.
func (cl *cluster) await(done func() bool) {
	ticker := time.NewTicker(25 * time.Millisecond)
	defer ticker.Stop()
	rounds := cl.history.Rounds()
	since := time.Now()
	for cl.read(); !done(); cl.read() {
		if cl.history.Rounds() > rounds {
			rounds = cl.history.Rounds()
			since = time.Now()
		}
		if waited := time.Since(since); waited > time.Minute && waited > services.Patience(time.Minute) {
			cl.t.Fatalf("a worker has not been ready for %v", waited)
		}
		<-ticker.C
	}
}

func (cl *cluster) awaitReady() {
	cl.await(func() bool { return !slices.ContainsFunc(cl.processes, func(p *process) bool { return !p.ready }) })
}

func (cl *cluster) awaitRounds(n int) {
	cl.read()
	target := cl.history.Rounds() + n
	cl.await(func() bool { return cl.history.Rounds() >= target })
}

func (cl *cluster) anyProcess() *process { return cl.processes[cl.random.IntN(len(cl.processes))] }

// restart replaces a process gracefully with one that knows every job type. With several processes,
// the new one starts first, as in a rolling deploy.
func (cl *cluster) restart(pick func() *process) {
	cl.awaitReady() // a process handles SIGTERM only once it runs
	old := pick()
	if cl.Config.has(severalProcesses) {
		cl.spawn(false)
		cl.end(old, history.Stop)
		return
	}
	cl.end(old, history.Stop)
	cl.spawn(false)
}

func (cl *cluster) kill() { cl.killProcess(cl.anyProcess()) }

func (cl *cluster) killProcess(p *process) {
	cl.end(p, history.Kill)
	cl.spawn(p.outdated)
}

// mustFinishHandovers reports whether faults must wait until a handover has ended. A fault in its last
// milliseconds can stop the queue on RabbitMQ 4.3; see docs/troubleshooting.md.
func (cl *cluster) mustFinishHandovers() bool {
	return cl.Config.has(onQuorum) && cl.Config.has(singleActive)
}

// resubscribe makes a process remove its subscription and add it again.
func (cl *cluster) resubscribe() {
	cl.awaitReady() // a process handles the signal only once it runs
	p := cl.anyProcess()
	known := len(cl.history.Events)
	_ = p.Signal(syscall.SIGUSR1) // it may have crashed
	if cl.mustFinishHandovers() {
		removed := func(e history.Event) bool { return e.Process == p.id && e.Note == settle.NoticeRemoved.String() }
		cl.await(func() bool {
			return !slices.Contains(cl.processes, p) || slices.ContainsFunc(cl.history.Events[known:], removed)
		})
	}
	cl.awaitRounds(2)
}

// cut resets the workers' connections. Pulsar and Kafka advertise the address that their clients
// dial, so they have no proxy. Unloading the topic, or emptying the group, ends their sessions
// instead.
func (cl *cluster) cut() {
	cl.record(history.Cut, 0)
	cl.disconnected = cl.disconnected || cl.Config.enqueuesToJobs()
	for _, line := range append(cl.databaseLines(), cl.brokerLine) {
		if line != nil {
			line.Sever()
		}
	}
	if cl.Config.has(onPulsar) {
		cl.disconnected = true
		cl.pulsarAdmin(http.MethodPut, cl.Name+"/unload")
	}
	if cl.Config.has(onKafka) {
		cl.removeMembers()
	}
	cl.record(history.Heal, 0)
}

// slowDown adds latency to the database for a few rounds.
func (cl *cluster) slowDown() {
	lines := cl.databaseLines()
	if len(lines) == 0 {
		return
	}
	latency := time.Duration(2+cl.random.IntN(10)) * time.Millisecond
	cl.journal.Record(history.Event{Kind: history.Info, Note: "latency to the database", Delay: latency})
	for _, line := range lines {
		line.Delay(latency)
	}
	cl.awaitRounds(5)
	for _, line := range lines {
		line.Restore()
	}
}
