package sqlite

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

// This file tests consumers in child processes that get killed.

// roles are the programs that a child process can run. Each takes the database path.
var roles = map[string]func(args []string) error{
	"worker":   role(func(db *DB) error { return sqltest.Worker(recordingHandler(db.Queue(killTable()))) }),
	"victim":   role(func(db *DB) error { return sqltest.Victim(recordingHandler(db.Queue(killTable()))) }),
	"suicide":  role(func(db *DB) error { return sqltest.CrashingWorker(db.Queue(sqltest.LongLease()).Queue) }),
	"advisory": role(childAdvisory),
}

func role(play func(*DB) error) func(args []string) error {
	return func(args []string) error {
		db, err := Open(args[0], Options{})
		if err != nil {
			return err
		}
		return play(db)
	}
}

func killTable() sqlq.Table { return sqltest.Acked(leased(500 * time.Millisecond)) }

func recordingHandler(q *Queue) sqltest.Handle {
	return func(rt *settle.Runtime, record func(*settle.Delivery), o settle.Options) {
		rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
			record(d)
			return settle.Ack()
		}, o)
	}
}

// childAdvisory consumes with advisory locks. Its handler prints "working" and blocks until the
// process is killed.
func childAdvisory(db *DB) error {
	rt := &settle.Runtime{Logger: sqltest.Quiet, StartTimeout: deadline}
	rt.Handle(db.Queue(advisory("{id}")), func(context.Context, *settle.Delivery) settle.Outcome {
		fmt.Println("working")
		select {}
	}, settle.Options{})
	return rt.Run(context.Background())
}

func newSharedFile(t *testing.T, table sqlq.Table) (path string, db *DB, q *Queue) {
	path = filepath.Join(t.TempDir(), "q.db")
	db = openPath(t, path, Options{})
	return path, db, newQueue(t, db, table)
}

func TestKilledWorkersLoseNothingAndSettleNothingTwice(t *testing.T) {
	path, db, q := newSharedFile(t, killTable())
	sqltest.KilledWorkers(t, &db.db, q.Queue, recordingHandler(q), func() *sqltest.Process { return sqltest.Spawn(t, "victim", path) })
}

func TestPoisonMessage_IsDeadLetteredAtMaxAttempts(t *testing.T) {
	services.Extended(t)
	path, db, q := newSharedFile(t, sqltest.LongLease())
	sqltest.Poison(t, &db.db, q.Queue, func() *sqltest.Process { return sqltest.Spawn(t, "suicide", path) })
}

func TestTwoProcessesShareAFile(t *testing.T) {
	services.Extended(t)
	path, db, q := newSharedFile(t, killTable())
	sqltest.SharedTable(t, &db.db, q.Queue, func() *sqltest.Process { return sqltest.Spawn(t, "worker", path) })
}

// Advisory locks are held in memory, so a second process cannot consume the table until the first
// has exited or been killed.
func TestAdvisoryLock_ExcludesOtherProcesses(t *testing.T) {
	services.Extended(t)
	path := filepath.Join(t.TempDir(), "q.db")
	db := openPath(t, path, Options{})
	q := newQueue(t, db, advisory("{id}"))
	sqltest.Publish(t, q, "a")
	p := sqltest.Spawn(t, "advisory", path)
	require.Equal(t, []string{"working"}, p.Lines(1))
	config := sqltest.OpenError(t, q, settle.Registration{})
	assert.Equal(t, "AdvisoryLock", config.Setting)
	assert.ErrorContains(t, config, "another process")
	other := advisory("{id}")
	other.Name = "elsewhere"
	sqltest.Open(t, newQueue(t, db, other), settle.Registration{}) // other tables are not affected
	p.Kill()
	c := sqltest.Open(t, q, settle.Registration{})
	d := sqltest.Receive(t, c, 1)[0]
	assert.Equal(t, 2, d.Attempt, "the crash must use an attempt and release the lock")

	second := sqltest.Spawn(t, "advisory", path)
	out := strings.Join(second.Lines(3), "\n")
	assert.Contains(t, out, "another process", "this process must lock out the child too")
}
