package compat

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

const decade = century / 10

// The release recorded a run at start, a due run, a manual run and a skipped run.
func TestReleasedSchedule_KeepsRecentRuns(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			f := loadNamed(t, kind, "app-3f0a98dc", 20)
			moveRunRows(t, f.db.Database())
			released := releasedResult[[]schedule.Run](t, f, "Recent runs")
			scheduler := &schedule.Scheduler{DB: f.db, Logger: sqltest.Quiet, Entries: []schedule.Entry{{
				Name: "Müller's Report", When: schedule.Every(decade), Message: task.Periodic(nil),
				To: engine.NewQueue(f.db.Database(), sqlq.Jobs("jobs", "reports")),
			}}}
			assert.Equal(t, released, reportRuns(t, scheduler))
			assert.Equal(t, released, reportRuns(t, &schedule.Scheduler{DB: f.db}), "a scheduler without the entry")

			require.NoError(t, scheduler.RunNow(t.Context(), "Müller's Report"))
			extended := reportRuns(t, scheduler)
			assert.Len(t, extended, len(released)+1)
			assert.Subset(t, extended, released, "a new run must keep the release's runs")
		})
	}
}

func reportRuns(t *testing.T, s *schedule.Scheduler) []schedule.Run {
	histories, err := s.History(t.Context())
	require.NoError(t, err)
	return histories["müller's report"].Runs
}

// moveRunRows adapts the target rows and the run rows to the schema of the restored tables, like
// moveScheduleState.
func moveRunRows(t *testing.T, db *engine.Database) {
	const released = "settle_app_fixture"
	restored, err := db.SchemaOf(t.Context(), db.DB, "", "jobs")
	require.NoError(t, err)
	restored = strings.ToLower(restored)
	tableDigest := func(schema string) string {
		sum := sha256.Sum256([]byte(schema + ".jobs"))
		return fmt.Sprintf("%x", sum[:8])
	}
	const move = "UPDATE schedules SET entry = replace(entry, '%s', '%s')"
	sqltest.Exec(t, db, fmt.Sprintf(move, released, restored))
	sqltest.Exec(t, db, fmt.Sprintf(move, tableDigest(released), tableDigest(restored)))
}

// The release published a run at start and two instants to a broker, but committed none of them. The ID of
// the run at start derives from the start row, and those of the instants from the seed row.
func TestReleasedSchedule_RepeatsRunsWithTheirIDs(t *testing.T) {
	for _, kind := range kinds {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			t.Parallel()
			f := loadNamed(t, kind, "app-3f0a98dc", 20)
			released := releasedResult[map[string]string](t, f, "IDs")
			to := &brokerQueue{QuorumQueue: &rabbit.QuorumQueue{Queue: "invoices"}}
			scheduler := &schedule.Scheduler{DB: f.db, Logger: sqltest.Quiet, Entries: []schedule.Entry{{
				Name: "Müller's Import", When: schedule.Every(century), To: to, RunOnStart: true,
				Message: func(time.Time) settle.Message { return settle.Message{Body: []byte("start")} },
			}, {
				Name: "Müller's Invoice", When: schedule.Every(decade), To: to, Missed: schedule.MissedAll,
				Message: func(at time.Time) settle.Message { return settle.Message{Body: []byte(at.Format(time.DateOnly))} },
			}}}
			stop := start(t, scheduler.Run)
			defer stop()
			for body, id := range released {
				assert.Equal(t, id, to.awaitID(t, body), body)
			}
		})
	}
}

// brokerQueue is a broker's queue that only records the IDs of its messages.
type brokerQueue struct {
	*rabbit.QuorumQueue
	ids sync.Map // by body
}

func (q *brokerQueue) PublishIn(ctx context.Context, _ engine.Execer, msgs ...settle.Message) error {
	return backend.PublishScheduled(ctx, q, msgs)
}

func (q *brokerQueue) Publish(_ context.Context, msgs ...settle.Message) error {
	for _, m := range msgs {
		q.ids.LoadOrStore(string(m.Body), m.ID)
	}
	return nil
}

// awaitID returns the ID of the first message with a body.
func (q *brokerQueue) awaitID(t *testing.T, body string) (id any) {
	require.Eventually(t, func() (published bool) {
		id, published = q.ids.Load(body)
		return published
	}, sqltest.Deadline, 5*time.Millisecond, "the run %q is published", body)
	return id
}

// releasedResult returns a value that the fixture's writer printed as an SQL comment.
func releasedResult[T any](t *testing.T, f fixture, label string) (result T) {
	_, rest, _ := strings.Cut(f.dump, "\n-- "+label+": ")
	line, _, _ := strings.Cut(rest, "\n")
	require.NoError(t, json.Unmarshal([]byte(line), &result))
	require.NotEmpty(t, result)
	return result
}
