package app_test

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

func TestDefaults_MatchTheManual(t *testing.T) {
	a, log := migrated(t, openSQLite(t), app.Config{})
	a.Queue("emails", 8)
	start(t, a.Run)
	logged := strings.NewReplacer("_", "", "longest_backoff", "backoff.max", "h0m0s", "h", "m0s", "m").Replace(log.await(t, "queue settings"))
	page, err := os.ReadFile("../docs/app.md")
	require.NoError(t, err)
	rows := regexp.MustCompile("(?m)^\\| `([\\w.]+)` \\| `?([\\w.]+)`? \\|").FindAllStringSubmatch(string(page), -1)
	require.Len(t, rows, 8)
	for _, row := range rows {
		assert.Contains(t, strings.Fields(logged), strings.ToLower(row[1])+"="+row[2])
	}
}

func TestConsume_TimesOutRetriesAndDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var broker settlemem.Broker
		orders := broker.Queue("orders")
		a := app.NewWithoutDB(app.Config{Logger: sqltest.Quiet})
		attempts := make(chan time.Duration, 100)
		a.Consume(orders, 1, func(ctx context.Context, _ *settle.Delivery) settle.Outcome {
			began := time.Now()
			<-ctx.Done()
			attempts <- time.Since(began)
			return settle.Retry(context.Cause(ctx))
		})
		require.NoError(t, orders.Publish(t.Context(), settle.Message{}))
		began := time.Now()
		start(t, a.Run)
		require.NoError(t, orders.WaitEmpty(t.Context()))
		assert.Greater(t, time.Since(began), 2*time.Hour)
		assert.Len(t, attempts, 25)
		assert.Equal(t, time.Minute, <-attempts)
		assert.Len(t, broker.Queue("orders.dead").Messages(), 1)
	})
}

func TestWith_ReplacesOnlyItsFields(t *testing.T) {
	var log logLines
	a := app.NewWithoutDB(app.Config{Logger: log.logger()})
	a.Consume(new(settlemem.Broker).Queue("orders"), 2, ack,
		app.With(settle.Options{Timeout: app.Off, MaxAttempts: 5, Backoff: settle.Backoff{Base: time.Minute}}))
	start(t, a.Run)
	assert.Contains(t, log.await(t, "queue settings"),
		"workers=2 max_attempts=5 longest_backoff=4h0m0s dead_letter=orders.dead timeout=unlimited max_crashes=3")
}

func TestRun_WarnsIfNoQueueIsConsumed(t *testing.T) {
	var log logLines
	start(t, app.NewWithoutDB(app.Config{Logger: log.logger()}).Run)
	assert.Contains(t, log.await(t, "app consumes no queue"), "level=WARN")
}

func TestWith_TurnsTheBackoffOff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		orders := new(settlemem.Broker).Queue("orders")
		a := app.NewWithoutDB(app.Config{Logger: sqltest.Quiet})
		retry := func(context.Context, *settle.Delivery) settle.Outcome { return settle.Retry(assert.AnError) }
		a.Consume(orders, 1, retry, app.With(settle.Options{Backoff: settle.Backoff{Base: app.Off}}))
		require.NoError(t, orders.Publish(t.Context(), settle.Message{}))
		began := time.Now()
		start(t, a.Run)
		require.NoError(t, orders.WaitEmpty(t.Context()))
		assert.Less(t, time.Since(began), time.Second)
	})
}

// rejectsAtOpen is a source whose server rules out MaxCrashes.
type rejectsAtOpen struct{ settle.Source }

func (s rejectsAtOpen) Open(ctx context.Context, r settle.Registration) (settle.Consumer, error) {
	if r.MaxCrashes > 0 {
		return nil, &settle.ConfigError{Source: s.Name(), Setting: "MaxCrashes", Reason: "the delivery limit is too low"}
	}
	return s.Source.Open(ctx, r)
}

func TestMaxCrashes_IsLeftOutOnlyAsADefault(t *testing.T) {
	db := openSQLite(t)
	table := sqlq.Standard("plain", "orders")
	table.Cause = ""
	plain := db.Queue(table)
	require.NoError(t, plain.CreateTable(t.Context()))
	orders := new(settlemem.Broker).Queue("orders")
	for reason, c := range map[string]struct {
		source  settle.Source
		options settle.Options
	}{
		"Lane":           {orders, settle.Options{Lane: func(d *settle.Delivery) string { return d.Key }}},
		"Cause":          {source: plain},
		"delivery limit": {source: rejectsAtOpen{orders}},
	} {
		t.Run(reason, func(t *testing.T) {
			var log logLines
			a := app.NewWithoutDB(app.Config{Logger: log.logger()})
			a.Consume(c.source, 1, ack, app.With(c.options))
			start(t, a.Run)
			assert.Contains(t, log.await(t, "crash isolation disabled"), reason)
			assert.Contains(t, log.await(t, "queue settings"), "max_crashes=unlimited")

			c.options.MaxCrashes = 3
			strict := app.NewWithoutDB(app.Config{Logger: sqltest.Quiet})
			strict.Consume(c.source, 1, ack, app.With(c.options))
			assert.ErrorContains(t, strict.Run(bounded(t)), reason)
		})
	}
}

func TestRun_WarnsOnceOfATimeoutFarBeyondTheDrain(t *testing.T) {
	for drain, warnings := range map[time.Duration]int{0: 1, 5 * time.Minute: 0} {
		a, log := migrated(t, openSQLite(t), app.Config{})
		a.Runtime.DrainTimeout = drain
		first := a.Queue("first", 1)
		second := a.Queue("second", 1)
		report.Work(a.Router, succeed)
		stop := start(t, a.Run)
		runJob(t, first)
		runJob(t, second)
		stop()
		assert.Len(t, log.with("queue settings"), 2)
		assert.Len(t, log.with("far longer than a shutdown"), warnings)
		assert.Len(t, log.with("[report (10m0s)]"), warnings)
	}
}

func TestRun_ReturnsInvalidSettings(t *testing.T) {
	type App = *app.App[*sqlite.Queue]
	db := openSQLite(t)
	with := app.With(settle.Options{Workers: 2})
	for want, setUp := range map[string]func(App){
		"EnqueueOnly":       func(a App) { a.Queue("a", 0) },
		"the argument is 1": func(a App) { a.Queue("a", 1, with) },
		"passed twice":      func(a App) { a.Queue("a", 2, with, with) },
		"added already":     func(a App) { a.Queue("emails", 1) },
		"GroupValue":        func(a App) { a.Queue("", 1) },
		"is negative":       func(a App) { a.Queue("a", 1, app.KeepDead(-time.Hour)) },
		"source is nil":     func(a App) { a.Consume(nil, 1, ack) },
		"app's table":       func(a App) { a.Consume(new(settlemem.Broker).Queue("a"), 1, ack, app.KeepDead(time.Hour)) },
		"needs 5 fields":    func(a App) { a.Schedule("a", schedule.Cron("7", "UTC"), a.EnqueueOnly("a"), greet.Periodic(nil)) },
	} {
		a, _ := migrated(t, db, app.Config{})
		a.Queue("emails", 1)
		setUp(a)
		err := a.Run(bounded(t))
		assert.ErrorContains(t, err, want)
		assert.ErrorAs(t, err, new(*settle.ConfigError))
	}
	assert.ErrorContains(t, app.NewWithoutDB(app.Config{KeepDead: time.Hour}).Run(bounded(t)), "Config.KeepDead: it needs a database")
}
