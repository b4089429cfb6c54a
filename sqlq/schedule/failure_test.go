package schedule

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// broken is a target that fails with err while err is set.
type broken struct {
	Target
	err error
}

func (b *broken) PublishIn(ctx context.Context, tx engine.Execer, msgs ...settle.Message) error {
	if b.err == errPanic {
		panic(b.err)
	}
	return errors.Join(b.Target.PublishIn(ctx, tx, msgs...), b.err)
}

// errPanic makes a broken target panic.
var errPanic = errors.New("no metrics")

func TestScheduler_RetriesFailedRunWithoutBlockingOthers(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	now := noon
	bad := &broken{jobs, errors.New("not now")}
	worse := &broken{jobs, errPanic}
	panics := true
	s := &Scheduler{DB: db, Entries: []Entry{
		{Name: "worse", When: Every(time.Hour), To: worse, Message: func(time.Time) settle.Message { return settle.Message{Body: []byte("worse")} }},
		{Name: "bad", When: Every(time.Hour), To: bad, Message: func(time.Time) settle.Message { return settle.Message{Body: []byte("bad")} }},
		{Name: "odd", When: Every(time.Hour), To: jobs, Message: func(time.Time) settle.Message {
			if panics {
				panic("odd")
			}
			return settle.Message{Body: []byte("odd")}
		}},
		{Name: "good", When: Every(time.Hour), To: jobs, Message: func(time.Time) settle.Message { return settle.Message{Body: []byte("good")} }},
	}}
	require.NoError(t, s.CreateTable(t.Context()))
	r := prepare(t, s, &now)
	pollOnce(t, r)
	now = now.Add(time.Hour)
	for range 3 {
		assert.Less(t, pollOnce(t, r), maxPollInterval, "it is tried again soon")
	}
	assert.Equal(t, []string{"good"}, published(t, db.Database()))
	assert.ErrorContains(t, r.entries[0].lastErr, `To of entry "worse" panicked in `)
	assert.ErrorContains(t, r.entries[1].lastErr, "not now")
	assert.ErrorContains(t, r.entries[2].lastErr, ": odd")
	worse.err = nil
	bad.err = nil
	panics = false
	pollOnce(t, r)
	pollOnce(t, r)
	assert.ElementsMatch(t, []string{"good", "bad", "odd", "worse"}, published(t, db.Database()))
}

// Triggers silently discard first the entry's row and then its message. Both inserts are retried.
func TestScheduler_RetriesWhenTriggerDiscardsInsert(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	now := noon
	s := &Scheduler{DB: db, Entries: []Entry{
		{Name: "odd", When: Every(time.Hour), To: jobs, Message: func(time.Time) settle.Message { return settle.Message{Key: "odd", Body: []byte("a")} }},
	}}
	require.NoError(t, s.CreateTable(t.Context()))
	sqltest.DiscardInserts(t, db.Database(), "jobs", "msg_key")
	sqltest.Exec(t, db.Database(), "CREATE TRIGGER never BEFORE INSERT ON schedules BEGIN SELECT RAISE(IGNORE); END")
	r := prepare(t, s, &now)
	pollOnce(t, r)
	assert.ErrorContains(t, r.entries[0].lastErr, "discards inserts")
	sqltest.Exec(t, db.Database(), "DROP TRIGGER never")
	pollOnce(t, r)
	now = now.Add(time.Hour)
	pollOnce(t, r)
	assert.ErrorContains(t, r.entries[0].lastErr, "discards inserts")
	sqltest.Exec(t, db.Database(), "DROP TRIGGER keeps_jobs")
	pollOnce(t, r)
	assert.Equal(t, []string{"a"}, published(t, db.Database()))
}

// Earlier runs are published. The failure is logged once per logInterval.
func TestMissedAll_FailingRunBlocksLaterRuns(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	now := noon
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	s := &Scheduler{DB: db, Entries: []Entry{{Name: "hourly", When: Every(time.Hour), To: jobs, Missed: MissedAll, Message: func(at time.Time) settle.Message {
		if at.Hour() == 14 {
			panic("no data")
		}
		return stamped(at)
	}}}}
	require.NoError(t, s.CreateTable(t.Context()))
	r := prepare(t, s, &now)
	var log strings.Builder
	r.Logger = slog.New(slog.NewTextHandler(&log, nil))
	pollOnce(t, r)
	now = now.Add(3 * time.Hour)
	for range 3 {
		pollOnce(t, r)
	}
	assert.Equal(t, []string{"17 13:00:00"}, published(t, db.Database()))
	assert.Equal(t, 1, strings.Count(log.String(), "no data"))
	r.entries[0].gate.Reset() // as after logInterval
	pollOnce(t, r)
	assert.Equal(t, 2, strings.Count(log.String(), "no data"))
}

// writer passes each log line to a function.
type writer func(line string)

func (w writer) Write(line []byte) (int, error) {
	w(string(line))
	return len(line), nil
}

// The outage, a configuration error that follows it, and the recovery are each logged once, however
// many polls fail.
func TestScheduler_LogsOutageOnce(t *testing.T) {
	t.Parallel()
	s := &Scheduler{DB: openFile(t), Entries: []Entry{{Name: "hourly", When: Every(time.Hour), Message: stamped}}}
	s.Entries[0].To = sqltest.Create(t, s.DB.Database(), sqlq.Standard("jobs", "main"))
	require.NoError(t, s.CreateTable(t.Context()))
	now := noon
	r := prepare(t, s, &now)
	ctx, cancel := context.WithTimeout(t.Context(), sqltest.Deadline)
	defer cancel()
	var log strings.Builder
	r.Logger = slog.New(slog.NewTextHandler(writer(func(line string) {
		log.WriteString(line)
		if strings.Contains(line, "database recovered") {
			cancel()
		}
	}), nil))
	away := errors.New("nobody answers")
	refused := &settle.ConfigError{Reason: "no right to read it", Transient: true}
	answers := []error{away, away, refused, refused, nil}
	r.clock = func(context.Context) (_ time.Time, err error) {
		err = answers[0]
		answers = answers[1:]
		return now, err
	}
	require.NoError(t, r.run(ctx))
	assert.Equal(t, 1, strings.Count(log.String(), "nobody answers"), log.String())
	assert.Equal(t, 1, strings.Count(log.String(), "no right"), log.String())
	assert.Equal(t, 1, strings.Count(log.String(), "database recovered"), log.String())
}
