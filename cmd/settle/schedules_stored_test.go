package main

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/schedule"
)

// addStore creates a store with the command, and gives it a schedule for each name.
func (s *site) addStore(table string, names ...string) *schedule.Store {
	mustCall(s.t, "-url", s.url, "migrate", "-tables", "stored-schedule="+table)
	store := &schedule.Store{DB: s.db, To: s.orders, Table: table}
	report := job.Define[string]("report")
	require.NoError(s.t, s.db.Database().Commit(s.t.Context(), func(tx engine.Execer) error {
		for _, name := range names {
			stored := schedule.Stored{Name: name, When: schedule.Every(100 * 365 * 24 * time.Hour), Job: report.Template(name)}
			if err := store.In(tx).Put(s.t.Context(), stored); err != nil {
				return err
			}
		}
		return nil
	}))
	return store
}

// listedStored is a line of `settle -json stored-schedules list`.
type listedStored struct {
	Name, Queue, Type string
	Paused            bool
	RunRequested      bool `json:"run_requested"`
}

func (s *site) listStored(flags string) []listedStored {
	s.t.Helper()
	a := s.operate("-json stored-schedules list " + flags)
	require.Zero(s.t, a.code, a.errs)
	return decodeAll[listedStored](s.t, a.out)
}

func TestStoredSchedules_ListsAndChanges(t *testing.T) {
	t.Parallel()
	eachSite(t, func(t *testing.T, s *site) {
		s.addStore("stored_schedules", "r_1", "R_1", "rx1")
		change := func(command string) {
			a := s.operate("stored-schedules " + command)
			require.Zero(t, a.code, "%s: %s", command, a.errs)
		}
		want := listedStored{Name: "r_1", Queue: "orders", Type: "report"}
		s.grant(selectOn("stored_schedules"))
		for _, command := range []string{"pause", "run", "delete"} {
			change(command + " -dry-run r_1")
		}
		assert.Equal(t, []listedStored{want}, s.listStored("-prefix r_"))

		s.grant(map[string]string{"stored_schedules": "SELECT, UPDATE"})
		change("pause r_1")
		change("run r_1")
		want.Paused = true
		want.RunRequested = true
		assert.Equal(t, []listedStored{want}, s.listStored("-prefix r_"))
		assert.Contains(t, s.operate("stored-schedules list").out, "paused, run requested")
		change("resume r_1")
		want.Paused = false
		assert.Equal(t, []listedStored{want}, s.listStored("-prefix r_"))

		s.grant(map[string]string{"stored_schedules": "SELECT, UPDATE, DELETE"})
		change("delete -yes r_1")
		assert.Equal(t, []listedStored{{Name: "R_1", Queue: "orders", Type: "report"}, {Name: "rx1", Queue: "orders", Type: "report"}}, s.listStored(""))
	})
}

func TestStoredSchedules_ListsInPages(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	var names []string
	for i := range storedPageSize + 2 {
		names = append(names, fmt.Sprintf("r%04d", i))
	}
	s.addStore("stored_schedules", names...)
	assert.Len(t, s.listStored("-limit 0"), len(names))
	assert.Len(t, s.listStored("-limit 1001"), 1001)
	assert.Contains(t, s.operate("stored-schedules list").errs, "add -after r0099")
	assert.Equal(t, "r0100", s.listStored("-after r0099")[0].Name)
	assert.Empty(t, s.operate("stored-schedules list -limit 2 -prefix r100").errs)
	assert.Equal(t, callResult{errs: "no matching stored schedules\n"}, s.operate("stored-schedules list -prefix %"))
}

func TestStoredSchedules_RejectsInvalidRequests(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	assert.Contains(t, s.operate("stored-schedules list").errs, "settle migrate -tables stored-schedule")
	s.addStore("stored_schedules", "a", "b")
	before := s.snapshotOf("stored_schedules", "schedules", "jobs")
	for _, c := range []struct {
		command, reason string
		code            int
	}{
		{"delete a", "needs confirmation", exitUsage},
		{"delete -yes", "missing NAME", exitUsage},
		{"delete -yes a b", `unexpected argument "b"`, exitUsage},
		{"delete -yes A", `"A"`, exitNotFound},
		{"pause -dry-run absent", `"absent"`, exitNotFound},
		{"delete -yes -store= a", "invalid -store", exitUsage},
		{"delete -yes -store jobs a", "no column", exitUsage},
		{"list -store schedules", "no column", exitUsage},
		{"list -store absent", "table does not exist", exitUsage},
		{"list a", "-prefix", exitUsage},
		{"list -limit -1", "invalid -limit", exitUsage},
	} {
		a := s.operate("stored-schedules " + c.command)
		assert.Equal(t, c.code, a.code, c.command)
		assert.Contains(t, a.errs, c.reason, c.command)
	}
	declining := &shell{in: strings.NewReader("n\n"), out: io.Discard, errs: io.Discard, interactive: true}
	assert.Equal(t, exitFailed, declining.run(t.Context(), []string{"settle", "-url", s.url, "stored-schedules", "delete", "a"}))
	assert.Equal(t, before, s.snapshotOf("stored_schedules", "schedules", "jobs"))
}

func TestStoredSchedules_NeverGuessesAmongStores(t *testing.T) {
	t.Parallel()
	s := newSite(t, kindSQLite)
	s.addStore("stored_schedules", "a")
	s.addStore("billing_stored_schedules", "a", "b")
	assert.Contains(t, s.operate("stored-schedules delete -yes a").errs, "set -store to one of: billing_stored_schedules, stored_schedules")
	assert.Zero(t, s.operate("-table-prefix billing_ stored-schedules delete -yes a").code)
	assert.Equal(t, "b", s.listStored("-store billing_stored_schedules")[0].Name)
	assert.Len(t, s.listStored("-store stored_schedules"), 1)
	assert.Contains(t, s.operate("schedules").errs, "stored-schedules list")
}

func TestMigrate_CreatesAStoreOnlyIfAsked(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("SETTLE_URL", "sqlite:app.db")
	mustCall(t, "migrate")
	assert.NotContains(t, sqliteTableNames(t, "app.db"), "stored")
	mustCall(t, "migrate", "-tables", "all")
	assert.Contains(t, sqliteTableNames(t, "app.db"), "stored_schedules")
	assert.Contains(t, mustCall(t, "init", "-tables", "all"), "stored_schedules")

	mustCall(t, "-table-prefix", "billing_", "migrate", "-tables", "stored-schedule")
	assert.Contains(t, sqliteTableNames(t, "app.db"), "billing_stored_schedules")
	printed := mustCall(t, "-schema", "shop", "-table-prefix", "billing_", "init", "-tables", "stored-schedule", "postgres")
	assert.Contains(t, printed, `CREATE TABLE IF NOT EXISTS "shop"."billing_stored_schedules"`)
}
