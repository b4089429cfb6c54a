package integration_test

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/ops/countcache"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/inbox"
	"github.com/settlemq/settle/sqlq/outbox"
	"github.com/settlemq/settle/sqlq/postgres"
)

// onPoolOfThree runs test on PostgreSQL, whose pg_sleep follows the fake clock. The app has three
// connections, as in docs/production.md.
func onPoolOfThree(t *testing.T, test func(*testing.T, *site)) {
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	base, err := pgxpool.ParseConfig(url)
	require.NoError(t, err)
	base.MaxConns = 3
	schema := fakeclock.Install(t, url, base.ConnConfig.RuntimeParams["search_path"])
	fakeclock.Test(t, func(t *testing.T) {
		clock := schema.Start(t)
		connect := func() *postgres.DB {
			config := base.Copy()
			clock.Attach(config.ConnConfig, fakeclock.Fault{})
			pool, err := pgxpool.NewWithConfig(t.Context(), config)
			require.NoError(t, err)
			t.Cleanup(pool.Close)
			db, err := postgres.Wrap(pool, postgres.Options{Logger: sqltest.Quiet})
			require.NoError(t, err)
			t.Cleanup(func() { assert.NoError(t, db.Close()) })
			return db
		}
		s := &site{t: t, admin: connect().Database(), db: connect().Database()}
		require.NoError(t, s.admin.Migrate(t.Context(), s.newApp(app.Config{}).Migrations()...))
		test(t, s)
	})
}

// slowDeletion adds a trigger that takes the given time for each row that is deleted from a table. It
// sleeps once per statement, because each sleep costs real time.
func (s *site) slowDeletion(table string, perRow time.Duration) {
	s.exec(`CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql
		AS $$ BEGIN PERFORM pg_sleep(%g * (SELECT count(*) FROM gone)); RETURN NULL; END $$`, perRow.Seconds())
	s.exec("CREATE TRIGGER linger AFTER DELETE ON %s REFERENCING OLD TABLE AS gone FOR EACH STATEMENT EXECUTE FUNCTION linger()", table)
}

// assertSlowPurgeAdvances runs an app while each deletion from a table is slow. Rows must disappear
// from the table, and each count of the app's queue must end within the deadline of a scrape.
func (s *site) assertSlowPurgeAdvances(a *testApp, table string, perRow time.Duration) {
	s.slowDeletion(table, perRow)
	a.Queue("emails", 1)
	before := s.count(table)
	s.run(a)
	for range 5 {
		time.Sleep(1700 * time.Millisecond)
		for _, sub := range a.Runtime.Subscriptions() {
			polling, _ := countcache.Allow(s.t.Context())
			scrape, cancel := context.WithTimeout(polling, 3*time.Second)
			_, err := sub.Depth(scrape)
			cancel()
			assert.NoError(s.t, err)
		}
	}
	assert.GreaterOrEqual(s.t, before-s.count(table), int(3*time.Second/perRow), "deleted rows")
	assert.Empty(s.t, problemsOf(a.Runtime))
}

func TestRetention_AdvancesWhenDeletingJobsIsSlow(t *testing.T) {
	onPoolOfThree(t, func(t *testing.T, s *site) {
		s.addOldJobs("emails", 600)
		s.assertSlowPurgeAdvances(s.newApp(app.Config{}), "jobs", 80*time.Millisecond)
	})
}

func TestRetention_AdvancesWhenDeletingDeadLettersIsSlow(t *testing.T) {
	onPoolOfThree(t, func(t *testing.T, s *site) {
		s.addOldJobs("emails.dead", 1000)
		s.assertSlowPurgeAdvances(s.newApp(app.Config{KeepDead: 24 * time.Hour}), "jobs", 80*time.Millisecond)
	})
}

func TestPurge_FinishesWhenDeletionIsSlow(t *testing.T) {
	onPoolOfThree(t, func(t *testing.T, s *site) {
		s.addOldJobs("emails", 16)
		s.slowDeletion("jobs", 2*time.Second)
		deleted, err := s.Queue(sqlq.Jobs("jobs", "emails")).Purge(t.Context(), time.Hour)
		assert.NoError(t, err)
		assert.EqualValues(t, 16, deleted)
	})
}

func TestBatchService_AdvancesWhenDeletionIsSlow(t *testing.T) {
	services.Extended(t)
	onPoolOfThree(t, func(t *testing.T, s *site) {
		s.exec(`INSERT INTO jobs_batches (id, name, state, created_at, finished_at, dead_table, completions)
			SELECT n, '', 'succeeded', 1, 1, '', '[]' FROM generate_series(1, 100) AS n`)
		s.assertSlowPurgeAdvances(s.newApp(app.Config{}), "jobs_batches", 350*time.Millisecond)
	})
}

func TestRelay_AdvancesWhenDeletionIsSlow(t *testing.T) {
	onPoolOfThree(t, func(t *testing.T, s *site) {
		box := s.newOutbox()
		s.record(box, "orders", 500)
		s.exec("DELETE FROM outbox_relay")
		s.exec("UPDATE outbox SET processed_at = %s", s.monthAgo())
		a := s.newApp(app.Config{})
		a.Runtime.Add(&outbox.Relay{Box: box, Done: outbox.OnMark, Publisher: new(switchedPublisher), Keep: time.Hour})
		s.assertSlowPurgeAdvances(a, "outbox", 80*time.Millisecond)
	})
}

func TestInbox_AdvancesWhenDeletionIsSlow(t *testing.T) {
	services.Extended(t)
	for name, apart := range map[string]string{"distinct times": "1 second", "one time": "0"} {
		t.Run(name, func(t *testing.T) {
			onPoolOfThree(t, func(t *testing.T, s *site) {
				box := inbox.New(inboxDB{site: s}, inbox.Options{Consumer: "billing", Keep: time.Hour})
				require.NoError(t, box.CreateTable(t.Context()))
				s.exec(`INSERT INTO inbox (consumer, id, handled_at)
					SELECT 'billing', n, timestamptz %s + n * interval '%s' FROM generate_series(1, 600) AS n`, s.monthAgo(), apart)
				a := s.newApp(app.Config{})
				ack := func(context.Context, struct{}, *settle.Delivery) settle.Outcome { return settle.Ack() }
				box.Handle(a.Runtime, new(settlemem.Broker).Queue("orders"), ack, settle.Options{Timeout: time.Second})
				s.assertSlowPurgeAdvances(a, "inbox", 80*time.Millisecond)
			})
		})
	}
}

// Smaller transactions would be no faster.
func TestPurge_KeepsLargeTransactionsOnASlowServer(t *testing.T) {
	onSites(t, onlySQLite, func(t *testing.T, s *site) {
		s.addOldJobs("emails", 2000)
		s.db.DB = slowPool{s.db.DB, &slowServer{delay: func(string) time.Duration { return 2 * time.Second }}}
		began := time.Now()
		deleted, err := s.Queue(sqlq.Jobs("jobs", "emails")).Purge(t.Context(), time.Hour)
		require.NoError(t, err)
		assert.EqualValues(t, 2000, deleted)
		assert.Less(t, time.Since(began), 2*time.Minute, "on the fake clock")
	})
}
