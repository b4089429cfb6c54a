package app_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/rabbit"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestFairBy_NamesWhatWorksWhereItCannotApply(t *testing.T) {
	table := func(change func(*sqlq.Table)) sqlq.Table {
		t := sqlq.Standard("jobs", "")
		change(&t)
		return t
	}
	onQueue := func(by control.By) func(*app.App[*sqlite.Queue]) {
		return func(a *app.App[*sqlite.Queue]) { a.Queue("imports", 1, app.FairBy(by)) }
	}
	broker, err := rabbit.New(rabbit.Config{URLs: []string{"amqp://127.0.0.1:1"}})
	require.NoError(t, err)
	defer broker.Close(t.Context())
	for fix, c := range map[string]struct {
		table sqlq.Table
		add   func(*app.App[*sqlite.Queue])
	}{
		"control.ByKey":       {add: onQueue(control.ByQueue)},
		"followed by a name":  {add: onQueue(control.ByHeader(""))},
		"one job of each key": {table(func(t *sqlq.Table) { t.FIFO = true }), onQueue(control.ByKey)},
		"sqlq.Jobs":           {table(func(t *sqlq.Table) { t.Form = sqlq.AdvisoryLock{Key: "{id}"} }), onQueue(control.ByKey)},
		"Table.Key":           {table(func(t *sqlq.Table) { t.Key = "" }), onQueue(control.ByKey)},
		"their own queue":     {add: func(a *app.App[*sqlite.Queue]) { a.Consume(broker.Jobs("imports"), 1, ack, app.FairBy(control.ByKey)) }},
		"App.Queue": {add: func(a *app.App[*sqlite.Queue]) {
			a.Consume(a.EnqueueOnly("imports"), 1, ack, app.FairBy(control.ByKey))
		}},
	} {
		t.Run(fix, func(t *testing.T) {
			db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
			require.NoError(t, err)
			defer db.Close()
			a := app.New(db, app.Config{Table: c.table, Logger: new(logLines).logger()})
			require.NoError(t, a.Migrate(t.Context()))
			greet.Work(a.Router, succeed)
			c.add(a)
			var invalid *settle.ConfigError
			require.ErrorAs(t, a.Run(t.Context()), &invalid)
			assert.Equal(t, "FairBy", invalid.Setting)
			assert.Contains(t, invalid.Fix, fix)
		})
	}
}

func TestFairWeights_FailTheStartWithTheRemedy(t *testing.T) {
	onQueue := func(weight int, options ...app.Option) func(*app.App[*sqlite.Queue]) {
		return func(a *app.App[*sqlite.Queue]) {
			a.Queue("imports", 1, append(options, app.FairWeights(map[string]int{"free": 1, "acme": weight}))...)
		}
	}
	fair := app.FairBy(control.ByKey)
	for reason, c := range map[string]struct {
		fix string
		add func(*app.App[*sqlite.Queue])
	}{
		`"acme" has the weight 0`:    {"from 1 to 1000", onQueue(0, fair)},
		`"acme" has the weight -3`:   {"from 1 to 1000", onQueue(-3, fair)},
		`"acme" has the weight 1001`: {"from 1 to 1000", onQueue(1001, fair)},
		"the queue is not fair":      {"add app.FairBy", onQueue(3)},
		"only to the queues of the app's table": {"App.Queue", func(a *app.App[*sqlite.Queue]) {
			a.Consume(a.EnqueueOnly("imports"), 1, ack, app.FairWeights(map[string]int{"acme": 3}))
		}},
	} {
		t.Run(reason, func(t *testing.T) {
			db, err := sqlite.Open(sqltest.NewDatabase(t, sqltest.SQLite), sqlite.Options{})
			require.NoError(t, err)
			defer db.Close()
			a := app.New(db, app.Config{Logger: new(logLines).logger()})
			require.NoError(t, a.Migrate(t.Context()))
			greet.Work(a.Router, succeed)
			c.add(a)
			var invalid *settle.ConfigError
			require.ErrorAs(t, a.Run(t.Context()), &invalid)
			assert.Equal(t, "FairWeights", invalid.Setting)
			assert.Contains(t, invalid.Reason, reason)
			assert.Contains(t, invalid.Fix, c.fix)
		})
	}
}
