package checker

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/e2e/history"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// This file has the runs in which the host of a worker vanishes. The database is not notified, so it keeps
// the sessions of that worker, with their transactions and locks.

// Replies at which a host can vanish.
const (
	// claimedJob is in the reply to a claim that has found a job.
	claimedJob = `"Steps"`
	// stillInTransaction ends PostgreSQL's reply if the transaction continues.
	stillInTransaction = `Z\x00\x00\x00\x05T`
)

// serverTimeout imitates the server setting that ends the sessions which settle does not limit.
const serverTimeout = 3 * time.Second

// needsServerTimeout reports whether a lost host can hold a lock or a transaction that settle does not limit.
func (c config) needsServerTimeout() bool {
	return c.has(rowLock, advisoryLock, handleTx, inboxTx, durableSteps)
}

// losingHosts returns c with lostHosts. An app on a table also gets a schedule, whose transactions take
// several round trips on every database.
func (c config) losingHosts() config {
	if c.has(inApp) && c.has(tables...) {
		return slices.Concat(c, config{lostHosts, regularSchedule})
	}
	return slices.Concat(c, config{lostHosts})
}

// TestHistory_WithLostHosts gives the fixed seed the fault that TestHistory has only with new seeds.
func TestHistory_WithLostHosts(t *testing.T) {
	services.Extended(t)
	for i, c := range appRuns[:len(servers)] {
		t.Run(backendNames[c[0]], func(t *testing.T) {
			t.Parallel()
			w := newLoggedWorkload(t, c.losingHosts(), rand.New(rand.NewPCG(fixedSeed, uint64(i))))
			w.run()
			w.check()
		})
	}
}

// newLoggedWorkload returns a workload on the usual server, whose events are kept if the test fails.
func newLoggedWorkload(t *testing.T, c config, random *rand.Rand) *workload {
	t.Logf("configuration: %v", c)
	w := newWorkload(newCluster(t, c, usualServers[c[0]], random))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("all events: %s", keepEvents(t, w.history))
		}
	})
	return w
}

// lostHostRuns returns a random configuration for each database server, in which only settle's own limit
// ends the transactions of a lost host. The fixed seed has none.
func lostHostRuns(seed uint64) (configs []config) {
	if seed == fixedSeed {
		return nil
	}
	random := rand.New(rand.NewPCG(seed, 1))
	for len(configs) < len(servers) {
		c := complete(nil, pair{{0, servers[len(configs)]}, {1, lease}}, nil, random)
		hasLongTransactions := c.has(onMySQL, onMariaDB, jobBatches) // PostgreSQL claims in one round trip
		if hasLongTransactions && !c.needsServerTimeout() {
			configs = append(configs, c.losingHosts())
		}
	}
	return configs
}

// withLostHosts adds lostHosts to half of the configurations that allow it, unless the seed is the fixed one.
func withLostHosts(seed uint64, configs []config) []config {
	random := rand.New(rand.NewPCG(seed, 2))
	for i, c := range configs {
		if seed != fixedSeed && !c.has(onSQLite, slowDatabase, badDeploy, lostHosts) && random.IntN(2) == 0 {
			configs[i] = c.losingHosts()
		}
	}
	return configs
}

// vanish is the operation of the runs with lostHosts. A worker vanishes at a random moment under a backlog.
func (w *workload) vanish() {
	w.awaitReady() // a migration has no limit
	choice := w.random.IntN(1000)
	latency := time.Duration(w.random.IntN(20)) * time.Millisecond // lengthens the transactions
	moment := time.Duration(w.random.Int64N(int64(4 * poll)))
	trigger := w.random.IntN(4)
	command := pick(w.random, "UPDATE", "(INSERT|UPDATE|DELETE)", "(SELECT|INSERT|UPDATE|DELETE)")
	p := w.processes[choice%len(w.processes)]
	p.line.Delay(latency)
	w.publish(backlog, direct)
	w.awaitTime(time.Now().Add(moment))
	switch {
	case trigger == 0:
		p.line.Vanish()
	case trigger == 1:
		p.line.VanishAtReply(claimedJob)
	case w.Database == sqltest.Postgres:
		p.line.VanishAtReply(command + `[ \d]+\x00` + stillInTransaction)
	default:
		p.line.VanishAfter("FOR UPDATE")
	}
	latest := time.Now().Add(scheduleEvery)
	w.await(func() bool { return p.line.Vanished() || time.Now().After(latest) })
	p.line.Vanish()
	w.replaceLostHost(p)
}

// replaceLostHost kills a process whose line has vanished, and starts another. It waits until the database
// has ended the transactions of p, because they could block the test's own calls.
func (cl *cluster) replaceLostHost(p *process) {
	if slices.Contains(cl.processes, p) { // otherwise it has crashed, and has a replacement
		cl.end(p, history.Kill)
		cl.spawn(p.outdated)
	}
	cl.journal.Record(history.Event{Kind: history.Vanish, Process: p.id})
	began := time.Now()
	cl.read()
	deadline := cl.history.Rounds() + history.LockedRounds

	// The transactions of live processes end soon, so those that stay in the list belong to p.
	cl.awaitTime(began.Add(transactionPoll))
	open := cl.openTransactions()
	update := func() {
		cl.awaitTime(time.Now().Add(transactionPoll))
		current := cl.openTransactions()
		open = slices.DeleteFunc(open, func(tx string) bool { return !slices.Contains(current, tx) })
	}
	update()
	left := slices.Clone(open)
	cl.journal.Record(history.Event{Kind: history.Info, Note: "open transactions: " + strings.Join(left, "; ")})
	if cl.Config.needsServerTimeout() {
		cl.awaitTime(began.Add(serverTimeout))
		p.line.Sever()
	}
	for len(open) > 0 && cl.history.Rounds() <= deadline {
		update()
	}
	if len(open) > 0 { // the rules report it
		p.line.Sever()
	}
	cl.journal.Record(history.Event{Kind: history.Freed, Process: p.id})
	cl.t.Logf("process %d vanished, and the run waited %v for its open transactions: %q", p.id, time.Since(began).Round(time.Second), left)
}

// transactionPoll is the pause between two calls of openTransactions. InnoDB updates its list of
// transactions only if nobody has read it for 100 ms.
const transactionPoll = 500 * time.Millisecond

// openTransactions describes each transaction that has used a table of the run.
func (cl *cluster) openTransactions() (all []string) {
	query := `SELECT CONCAT('session ', p.ID, ' since ', t.trx_started, ' in transaction ', t.trx_id)
		FROM information_schema.INNODB_TRX t JOIN information_schema.PROCESSLIST p ON p.ID = t.trx_mysql_thread_id
		WHERE p.DB = DATABASE()`
	if cl.Database == sqltest.Postgres {
		query = `SELECT DISTINCT concat('session ', a.pid, ' since ', a.xact_start, ' after ', left(a.query, 100))
			FROM pg_locks l JOIN pg_class c ON c.oid = l.relation JOIN pg_stat_activity a ON a.pid = l.pid
			WHERE c.relnamespace = current_schema()::regnamespace`
	}
	rows, err := cl.db.Database().DB.Query(cl.t.Context(), query)
	require.NoError(cl.t, err)
	defer rows.Close()
	for rows.Next() {
		var tx string
		require.NoError(cl.t, rows.Scan(&tx))
		all = append(all, tx)
	}
	require.NoError(cl.t, rows.Err())
	return all
}
