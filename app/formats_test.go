package app_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/format/steplog"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
)

// releaseReport is a report of release 57e1acda, with placeholders for the times at which it started and was seen.
const releaseReport = `{"id":"6QBNR7YEJIXK","host":"vm","pid":10665,"version":"(devel)","started":"%s","seen":"%s","state":"live",` +
	`"queues":[{"queue":"jobs/flows","busy":4,"workers":4,"types":["flow"],"max_attempts":25,"unhandled":null,"state":"open",` +
	`"error":"","breaker":false,"paused":false,"covers":["jobs/flows.dead"]}],"reports_symptoms":true}`

// storeReleaseReport makes releaseReport the only report, after replacing pairs of old and new texts in it.
func storeReleaseReport(t *testing.T, db *engine.Database, uptime, silence time.Duration, oldnew ...string) {
	seen := time.Now().Add(-silence).UTC()
	report := fmt.Sprintf(releaseReport, seen.Add(-uptime).Format(time.RFC3339Nano), seen.Format(time.RFC3339Nano))
	sqltest.Exec(t, db, "DELETE FROM settle_control WHERE parent = 'workers'")
	sqltest.Exec(t, db, fmt.Sprintf("INSERT INTO settle_control VALUES ('workers', '6QBNR7YEJIXK', 1, %d, '%s')",
		seen.Add(time.Hour).UnixMicro(), strings.NewReplacer(oldnew...).Replace(report)))
}

func TestReadableFormat_IsThatOfTheOldestLiveWorker(t *testing.T) {
	eachFlows(t, app.Config{}, func(t *testing.T, f *flows) {
		withFormat := func(n int) []string { return []string{`{"id"`, fmt.Sprintf(`{"steps_format":%d,"id"`, n)} }
		for name, c := range map[string]struct {
			uptime, silence time.Duration
			oldnew          []string
			want            int
		}{
			"the release":         {time.Hour, 0, nil, 1},
			"with a control name": {time.Hour, 0, []string{`"jobs/flows"`, `"billing/flows"`}, 1},
			"its first report":    {time.Millisecond, 0, []string{"jobs/", "other/"}, 1},
			"of another table":    {time.Hour, 0, []string{"jobs/", "jobs2/"}, steplog.Newest},
			"lost":                {time.Hour, time.Minute, nil, steplog.Newest},
			"stopped":             {time.Hour, 0, []string{"live", "stopped"}, steplog.Newest},
			"invalid":             {time.Hour, 0, []string{"{", ""}, steplog.Newest},
			"the same format":     {time.Hour, 0, withFormat(steplog.Newest), steplog.Newest},
			"a newer format":      {time.Hour, 0, withFormat(steplog.Newest + 1), steplog.Newest},
		} {
			storeReleaseReport(t, f.db, c.uptime, c.silence, c.oldnew...)
			format, _, err := control.OldestStepsFormat(t.Context(), control.New(f.main, control.Options{}), "jobs")
			require.NoError(t, err, name)
			assert.Equal(t, c.want, format, name)
		}
	})
}

func TestReadableFormat_FollowsARollingDeploy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openSQLite(t)
		a, _ := migrated(t, db, app.Config{})
		storeReleaseReport(t, db.Database(), time.Hour, 0)
		a.Queue("flows", 1)
		stop := start(t, a.Runtime.Run)
		defer stop()
		time.Sleep(15 * time.Second)
		assert.Equal(t, 1, a.ReadableFormat(t.Context()))

		sqltest.Exec(t, db.Database(), "DELETE FROM settle_control WHERE id = '6QBNR7YEJIXK'")
		assert.Equal(t, 1, a.ReadableFormat(t.Context()), "runs share a reading")
		time.Sleep(3 * time.Second)
		assert.Equal(t, steplog.Newest, a.ReadableFormat(t.Context()))
		own := sqltest.One[string](t, db.Database(), "SELECT state FROM settle_control WHERE parent = 'workers'")
		assert.Regexp(t, fmt.Sprintf(`^\{"steps_format":%d,`, steplog.Newest), own)
	})
}

func TestReadableFormat_SurvivesAnUnreadableControlTable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := openSQLite(t)
		informed, log := migrated(t, db, app.Config{})
		uninformed, _ := migrated(t, db, app.Config{})
		require.Equal(t, steplog.Newest, informed.ReadableFormat(t.Context()))
		sqltest.Exec(t, db.Database(), "DROP TABLE settle_control")
		for range 3 {
			time.Sleep(time.Minute)
			assert.Equal(t, steplog.Newest, informed.ReadableFormat(t.Context()))
			assert.Equal(t, 1, uninformed.ReadableFormat(t.Context()))
		}
		warnings := log.with("format of steps")
		require.Len(t, warnings, 1)
		assert.Contains(t, warnings[0], "settle_control")
	})
}

func TestReadableFormat_WaitsForADeployWithoutReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, _ := migrated(t, openSQLite(t), app.Config{Control: control.Options{DisableReports: true}})
		assert.Equal(t, 1, a.ReadableFormat(t.Context()))
		time.Sleep(15 * time.Minute)
		assert.Equal(t, steplog.Newest, a.ReadableFormat(t.Context()))
	})
}

// A worker of the release cannot read a column that names its format.
func TestReadableFormat_KeepsJobsReadableForTheRelease(t *testing.T) {
	t.Parallel()
	for silence, want := range map[time.Duration]bool{0: false, time.Minute: true} {
		f := newFlows(t, openSQLite(t), app.Config{})
		storeReleaseReport(t, f.db, time.Hour, silence)
		id := f.enqueue("parent", func(ctx context.Context, d *settle.Delivery) (string, error) {
			if _, err := calls([]string{"child"})(ctx, d); err != nil {
				return "", err
			}
			return awaitsApproval(time.Hour)(ctx, d)
		})
		f.start()
		info := f.until(id, func(info sqlq.Info) bool { return isWaiting(info) && strings.Contains(string(info.Steps), "approval") })
		assert.Equal(t, want, strings.Contains(string(info.Steps), `"format"`), "%s", info.Steps)
	}
}
