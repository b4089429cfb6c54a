package schedule

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/outbox"
)

// restart polls a new process with a daily entry that runs at start, and returns its log.
func (d *deployment) restart(after time.Duration, e Entry) string {
	d.t.Helper()
	d.now = d.now.Add(after)
	e.When = Every(24 * time.Hour)
	e.RunOnStart = true
	r := prepare(d.t, &Scheduler{DB: d.db, Entries: []Entry{e}}, &d.now)
	var log strings.Builder
	r.Logger = slog.New(slog.NewTextHandler(&log, nil))
	pollOnce(d.t, r)
	require.NoError(d.t, r.health(nil))
	return log.String()
}

func (d *deployment) count(table string) int {
	return sqltest.One[int](d.t, d.db.Database(), "SELECT count(*) FROM "+table)
}

func TestRunOnStart_SkipsWhileThePreviousJobIsUnfinished(t *testing.T) {
	t.Parallel()
	eachDatabase(t, func(t *testing.T, open func() DB) {
		d := deploy(t, open())
		entry := Entry{Name: "warm", To: d.jobs, Message: stamped}
		assert.Empty(t, d.restart(0, entry))
		assert.Contains(t, d.restart(2*time.Minute, entry), "run at start skipped", "the job is waiting")
		consumer, err := d.jobs.Open(t.Context(), sqltest.Registration(settle.Registration{MaxAttempts: 9, DeadLetter: "main.dead"}))
		require.NoError(t, err)
		defer consumer.Close(t.Context())
		running := make([]*settle.Delivery, 1)
		_, err = consumer.Receive(t.Context(), running)
		require.NoError(t, err)
		d.restart(2*time.Minute, entry)
		require.Equal(t, 1, d.count("jobs"), "the job is running")

		d.restart(0, Entry{Name: strings.Repeat("other", 45), To: d.jobs, Message: stamped})
		require.Equal(t, 2, d.count("jobs"), "each entry has its own job")

		ack := []settle.Settlement{{Delivery: running[0], Verdict: sqltest.Ack}}
		consumer.Settle(t.Context(), ack)
		require.NoError(t, ack[0].Err)
		assert.Empty(t, d.restart(2*time.Minute, entry))
		assert.Contains(t, published(t, d.db.Database()), "17 12:06:01", "a later deploy runs it again")

		d.restart(24*time.Hour, entry)
		assert.Contains(t, published(t, d.db.Database()), "18 00:00:00", "an unfinished start job skips no instant")

		box := outbox.New(d.db, outbox.Standard("outbox"), outbox.Options{Logger: sqltest.Quiet})
		require.NoError(t, box.CreateTable(t.Context()))
		for range 2 {
			d.restart(2*time.Minute, Entry{Name: "relayed", To: box, Message: stamped})
		}
		assert.Equal(t, 1, d.count("outbox"))
	})
}

func TestRunOnStart_DoesNotWaitForAJobThatLocksItsRow(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{sqltest.Postgres, sqltest.MySQL, sqltest.MariaDB} {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			d := deploy(t, open(t, kind, sqltest.NewDatabase(t, kind)))
			queue := engine.NewQueue(d.db.Database(), sqltest.In(d.jobs.Table(), sqlq.RowLock{}))
			entry := Entry{Name: "warm", To: queue, Message: stamped}
			d.restart(0, entry)
			consumer, err := queue.Open(t.Context(), sqltest.Registration(settle.Registration{MaxAttempts: 9, DeadLetter: "main.dead"}))
			require.NoError(t, err)
			defer consumer.Close(t.Context())
			_, err = consumer.Receive(t.Context(), make([]*settle.Delivery, 1))
			require.NoError(t, err)
			assert.Contains(t, d.restart(2*time.Minute, entry), "run at start skipped")
		})
	}
}

func TestRunOnStart_KeepsTheJobsOwnKey(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	warm := job.Define[int]("warm")
	entry := Entry{Name: "warm", To: d.jobs, Message: warm.Periodic(nil, job.Unique("all"))}
	_, err := warm.Enqueue(t.Context(), d.jobs, 0, job.Unique("all"))
	require.NoError(t, err)
	d.restart(0, entry)
	assert.Equal(t, 1, d.count("jobs"))

	sqltest.Exec(t, d.db.Database(), "DELETE FROM jobs")
	d.restart(2*time.Minute, entry)
	_, err = d.jobs.GetUnique(t.Context(), warm.UniqueKey("all"))
	assert.NoError(t, err)
}

func TestRunOnStart_SharesItsRowWithEarlierReleases(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	sqltest.Exec(t, d.db.Database(), `INSERT INTO schedules VALUES ('\start warm', '2026-12-17T12:00:00Z')`)
	entry := Entry{Name: "warm", To: d.jobs, Message: stamped}
	d.restart(0, entry)
	assert.Zero(t, d.count("jobs"))
	d.restart(time.Minute, entry)
	assert.Equal(t, 1, d.count("jobs"))
	assert.Equal(t, "2026-12-17T12:01:01Z", sqltest.One[string](t, d.db.Database(), `SELECT last_at FROM schedules WHERE entry = '\start warm'`))
}

func TestRunOnStart_PublishesWhereNoKeyIsPossible(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	keyless := sqlq.Standard("keyless", "main")
	keyless.Unique = ""
	entry := Entry{Name: "keyless", To: sqltest.Create(t, d.db.Database(), keyless), Message: stamped}
	for range 2 {
		assert.Contains(t, d.restart(2*time.Minute, entry), "published without a unique key")
	}
	assert.Equal(t, 2, d.count("keyless"))
}

func TestRunOnStart_WaitsForAnEarlierJobUntilItExpires(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	expiring := Entry{Name: "expiring", To: d.jobs, Message: job.Define[int]("warm").Periodic(nil, job.Expires(time.Hour))}
	d.restart(0, expiring)
	d.restart(2*time.Minute, expiring)
	assert.Equal(t, 1, d.count("jobs"))
	sqltest.Exec(t, d.db.Database(), "UPDATE jobs SET expires_at = created_at")
	d.restart(2*time.Minute, expiring)
	assert.Equal(t, 2, d.count("jobs"))
}

func TestRunOnStart_RunsAfterCustomSQLHasCompletedTheJob(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	entry := Entry{Name: "warm", To: sqltest.Create(t, d.db.Database(), sqlq.Jobs("kept", "main")), Message: stamped}
	d.restart(0, entry)
	sqltest.Exec(t, d.db.Database(), "UPDATE kept SET processed_at = created_at")
	assert.Contains(t, d.restart(2*time.Minute, entry), "still holds the key")
	assert.Equal(t, 2, d.count("kept"))
}

func TestRunOnStart_NeedsOnlyTheInsertPrivilege(t *testing.T) {
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	d := deploy(t, open(t, sqltest.Postgres, url))
	owner := d.db.Database()
	role := sqltest.One[string](t, owner, "SELECT current_schema()::text")
	sqltest.Exec(t, owner, fmt.Sprintf("CREATE ROLE %[1]s; GRANT USAGE ON SCHEMA %[1]s TO %[1]s; GRANT SELECT, INSERT, UPDATE ON schedules TO %[1]s; GRANT INSERT ON jobs TO %[1]s", role))
	t.Cleanup(func() { sqltest.Exec(t, owner, fmt.Sprintf("DROP OWNED BY %[1]s; DROP ROLE %[1]s", role)) })
	d.db = open(t, sqltest.Postgres, url+"&role="+role)
	d.restart(0, Entry{Name: "warm", To: engine.NewQueue(d.db.Database(), d.jobs.Table()), Message: stamped})
	assert.Len(t, published(t, owner), 1)
}

// rejectsKeys is a custom target that does not mark its errors as permanent.
type rejectsKeys struct{ Target }

func (r rejectsKeys) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	if msgs[0].Unique.Key != "" {
		return errors.New("no keys")
	}
	return r.Target.PublishIn(ctx, tx, msgs...)
}

func TestRunOnStart_DropsTheKeyAfterRepeatedFailures(t *testing.T) {
	t.Parallel()
	d := deploy(t, openFile(t))
	entry := Entry{Name: "warm", When: Every(time.Hour), To: rejectsKeys{d.jobs}, Message: stamped, RunOnStart: true}
	r := prepare(t, &Scheduler{DB: d.db, Entries: []Entry{entry}}, &d.now)
	pollOnce(t, r)
	assert.Zero(t, d.count("jobs"), "the error may be temporary")
	pollOnce(t, r)
	assert.NoError(t, r.health(nil))
	assert.Equal(t, 1, d.count("jobs"))
}
