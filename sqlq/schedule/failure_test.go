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
	"github.com/settlemq/settle/internal/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// broken is a target that takes no messages until it is mended.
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

// errPanic is what a broken target panics with.
var errPanic = errors.New("no metrics")

// A time whose message cannot be published comes again, and is in nobody's way.
func TestAFailureKeepsTheTime(t *testing.T) {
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
	takeTurn(t, r)
	now = now.Add(time.Hour)
	for range 3 {
		assert.Less(t, takeTurn(t, r), maxPollInterval, "it is tried again soon")
	}
	assert.Equal(t, []string{"good"}, published(t, db.Database()))
	assert.ErrorContains(t, r.entries[0].lastErr, `To of entry "worse" panicked in `)
	assert.ErrorContains(t, r.entries[1].lastErr, "not now")
	assert.ErrorContains(t, r.entries[2].lastErr, ": odd")
	worse.err, bad.err, panics = nil, nil, false
	takeTurn(t, r)
	takeTurn(t, r)
	assert.ElementsMatch(t, []string{"good", "bad", "odd", "worse"}, published(t, db.Database()))
}

// A time whose message the database keeps out in silence comes again; and so does the beginning of an entry.
func TestAMessageThatIsKeptOutKeepsTheTime(t *testing.T) {
	t.Parallel()
	db := openFile(t)
	jobs := sqltest.Create(t, db.Database(), sqlq.Standard("jobs", "main"))
	now := noon
	s := &Scheduler{DB: db, Entries: []Entry{
		{Name: "odd", When: Every(time.Hour), To: jobs, Message: func(time.Time) settle.Message { return settle.Message{Key: "odd", Body: []byte("a")} }},
	}}
	require.NoError(t, s.CreateTable(t.Context()))
	sqltest.KeepOut(t, db.Database(), "jobs", "msg_key")
	sqltest.Exec(t, db.Database(), "CREATE TRIGGER never BEFORE INSERT ON schedules BEGIN SELECT RAISE(IGNORE); END")
	r := prepare(t, s, &now)
	takeTurn(t, r)
	assert.ErrorContains(t, r.entries[0].lastErr, "discards inserts")
	sqltest.Exec(t, db.Database(), "DROP TRIGGER never")
	takeTurn(t, r)
	now = now.Add(time.Hour)
	takeTurn(t, r)
	assert.ErrorContains(t, r.entries[0].lastErr, "discards inserts")
	sqltest.Exec(t, db.Database(), "DROP TRIGGER keeps_jobs")
	takeTurn(t, r)
	assert.Equal(t, []string{"a"}, published(t, db.Database()))
}

// With MissedAll a time whose message cannot be made holds up those after it, not those before it, and the log says so again and again.
func TestATimeThatFailsIsToldAgain(t *testing.T) {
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
	takeTurn(t, r)
	now = now.Add(3 * time.Hour)
	for range 3 {
		takeTurn(t, r)
	}
	assert.Equal(t, []string{"17 13:00:00"}, published(t, db.Database()))
	assert.Equal(t, 1, strings.Count(log.String(), "no data"))
	r.entries[0].gate.Reset() // as after logInterval
	takeTurn(t, r)
	assert.Equal(t, 2, strings.Count(log.String(), "no data"))
}

// writer is a log that a test reads as it is written.
type writer func(line string)

func (w writer) Write(line []byte) (int, error) {
	w(string(line))
	return len(line), nil
}

// An outage of the database is one line, and one when it is over, however many turns it takes. So is what somebody has to put right, also
// behind an outage.
func TestAnOutageIsToldOnce(t *testing.T) {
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
	refused := &settle.ConfigError{Reason: "no right to read it", MayPass: true}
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
