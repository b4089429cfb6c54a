package app

import (
	"slices"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
)

// ScheduleStore returns a store for schedules that change at run time, such as one per customer. Run
// enqueues their jobs, and the web UI lists them. to is any queue of the app's table, or an outbox.
//
// The store's table is stored_schedules, with the app's prefix and schema. Call ScheduleStore before
// [App.Migrate], which then creates and upgrades it. Changing schedules works without Run.
//
// Call ScheduleStore once. For a second target, pass a [schedule.Store] with another table to Runtime.Add.
func (a *App[Q]) ScheduleStore(to schedule.Target) *schedule.Store {
	store := &schedule.Store{DB: a.db, To: to, Table: a.prefix + tableprefix.StoredSchedules, TableSchema: a.table.Schema}
	if slices.ContainsFunc(a.Runtime.Services(), func(s settle.Status) bool { return s.Source == store.Name() }) {
		a.reject(&settle.ConfigError{
			Source: "app", Setting: "ScheduleStore", Reason: "it was called already",
			Fix: "keep the first result; for a second target, pass a schedule.Store with another Table to Runtime.Add",
		})
		return store
	}
	a.Runtime.Add(store)
	return store
}

// storeMigrations returns the migrations of the runtime's stores that are in the app's database.
func (a *App[Q]) storeMigrations() (all []sqlq.Migrations) {
	for _, service := range a.Runtime.AddedServices() {
		if s, ok := service.(*schedule.Store); ok && s.DB != nil && s.DB.Database() == a.db.Database() {
			all = append(all, s.Migrations())
		}
	}
	return all
}
