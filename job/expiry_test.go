package job_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/fakeclock"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/outbox"
)

// expireRows lets the expiry of every row of a table pass.
func (s *shop) expireRows(t *testing.T, table string) {
	past := "'2020-01-01 00:00:00'"
	if s.kind == sqltest.SQLite {
		past = "1577836800000000"
	}
	sqltest.Exec(t, s.Database(), "UPDATE "+table+" SET expires_at = "+past+" WHERE expires_at > "+past)
}

func isDelayed(i sqlq.Info) bool { return i.State == sqlq.StateDelayed }

func succeed(ctx context.Context, _ *settle.Delivery) error { return job.SetResult(ctx, true) }

// chargeThen returns a job that stores a step, and returns next.
func chargeThen(next jobFunc) jobFunc {
	return func(ctx context.Context, d *settle.Delivery) error {
		if _, err := job.Step(ctx, "charge", constant(1)); err != nil {
			return err
		}
		return next(ctx, d)
	}
}

func TestExpires_KeepsAJobThatHasStoredAStep(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		s.backoff = settle.Backoff{Base: time.Hour, Min: time.Hour, Max: time.Hour}
		failOnce := func(ctx context.Context, d *settle.Delivery) error {
			if d.Attempt == 1 {
				return assert.AnError
			}
			return succeed(ctx, d)
		}
		sleeper := s.submit(t, chargeThen(func(ctx context.Context, d *settle.Delivery) error {
			if d.Snoozes > 0 {
				return succeed(ctx, d)
			}
			return job.Sleep(ctx, "pause", 48*time.Hour)
		}), job.Expires(24*time.Hour))
		retried := s.submit(t, chargeThen(failOnce), job.Expires(24*time.Hour))
		plain := s.submit(t, failOnce, job.Expires(24*time.Hour))
		stop := s.start(t, false)
		for _, id := range []string{sleeper, retried, plain} {
			s.await(t, id, isDelayed)
		}
		stop()
		require.NoError(t, s.queue.Reschedule(t.Context(), plain, 0))
		s.expireRows(t, "jobs")
		require.NoError(t, s.queue.Reschedule(t.Context(), sleeper, 0))
		require.NoError(t, s.queue.Reschedule(t.Context(), retried, 0))
		s.start(t, false)

		for _, id := range []string{sleeper, retried} {
			_, err := wait[any](t, s, id)
			assert.NoError(t, err)
		}
		_, err := wait[any](t, s, plain)
		assert.ErrorContains(t, err, "expired")
	})
}

func TestExpires_DeadLettersAJobWithAStepThatSnoozesPastIt(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		snooze := func(d time.Duration) jobFunc {
			return func(context.Context, *settle.Delivery) error { return &settle.SnoozeError{Delay: d} }
		}
		expires := job.Expires(24 * time.Hour)
		late := s.submit(t, chargeThen(snooze(48*time.Hour)), expires)
		beforeItsSteps := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
			if d.Snoozes > 0 {
				return snooze(48*time.Hour)(ctx, d)
			}
			return chargeThen(snooze(0))(ctx, d)
		}, expires)
		inTime := s.submit(t, chargeThen(snooze(time.Hour)), expires)
		withoutSteps := s.submit(t, snooze(48*time.Hour), expires)
		s.start(t, false)

		for _, id := range []string{late, beforeItsSteps} {
			_, err := wait[any](t, s, id)
			assert.ErrorContains(t, err, "snoozed past its expiry")
		}
		assert.Equal(t, 2, sqltest.One[int](t, s.Database(), "SELECT count(*) FROM jobs WHERE queue = 'default.dead'"))
		s.await(t, inTime, isDelayed)
		s.await(t, withoutSteps, isDelayed)
	})
}

func TestExpires_FollowsTheDatabasesClock(t *testing.T) {
	for name, skew := range map[string]time.Duration{"consumer ahead": 48 * time.Hour, "consumer behind": -20 * 365 * 24 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
				if s.kind == sqltest.SQLite {
					t.Skip("SQLite has the clock of its process")
				}
				skewed := time.Now().Add(skew)
				fakeclock.Test(t, func(t *testing.T) {
					time.Sleep(time.Until(skewed)) // before the pools start their timers
					s := &shop{database: openTableAt(t, s.kind, s.url, s.queue.Table()), kind: s.kind, url: s.url, fakeClock: true}
					old := s.submit(t, succeed, job.Expires(time.Hour))
					s.expireRows(t, "jobs")
					fresh := s.submit(t, func(ctx context.Context, d *settle.Delivery) error {
						assert.InDelta(t, time.Hour, time.Until(d.Expires), float64(30*time.Minute))
						return succeed(ctx, d)
					}, job.Expires(time.Hour))
					s.start(t, false)

					_, err := wait[any](t, s, fresh)
					assert.NoError(t, err)
					_, err = wait[any](t, s, old)
					assert.ErrorContains(t, err, "expired")
				})
			})
		})
	}
}

func TestUnique_IsFreedByAnExpiredJob(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		tx := func(t *testing.T, publish func(settle.Publisher) error) {
			tx, err := s.pool.BeginTx(t.Context(), nil)
			require.NoError(t, err)
			defer tx.Rollback()
			require.NoError(t, publish(s.in(tx)))
			require.NoError(t, tx.Commit())
		}
		direct := func(t *testing.T, publish func(settle.Publisher) error) { require.NoError(t, publish(s.queue)) }
		for way, through := range map[string]func(*testing.T, func(settle.Publisher) error){"direct": direct, "tx": tx} {
			for name, m := range map[string]settle.Message{
				"expiring":      {Expires: time.Hour},
				"lasting":       {},
				"while waiting": {Expires: time.Hour, Unique: settle.Unique{Scope: settle.UniqueWhileWaiting}},
			} {
				for _, keys := range [][]string{{"a"}, {"a", "b", "c"}} {
					t.Run(way+" "+name, func(t *testing.T) {
						sqltest.Exec(t, s.Database(), "DELETE FROM jobs")
						publish := func(m settle.Message) int {
							var msgs []settle.Message
							for _, m.Unique.Key = range keys {
								msgs = append(msgs, m)
							}
							through(t, func(to settle.Publisher) error { return to.Publish(t.Context(), msgs...) })
							return sqltest.One[int](t, s.Database(), "SELECT count(*) FROM jobs") / len(keys)
						}
						require.Equal(t, 1, publish(settle.Message{Expires: time.Hour}))
						assert.Equal(t, 1, publish(m), "the key is held until the expiry")
						s.expireRows(t, "jobs")
						assert.Equal(t, 2, publish(m))
						assert.Equal(t, 2, publish(m), "the new job holds the key")
					})
				}
			}
		}
	})
}

func TestUnique_OfAnExpiredJobKeepsTheOrderOfACall(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		first := settle.Message{Expires: time.Hour, Unique: settle.Unique{Key: "k"}}
		require.NoError(t, s.queue.Publish(t.Context(), first))
		s.expireRows(t, "jobs")
		require.NoError(t, s.queue.Publish(t.Context(), first, settle.Message{Key: "last"}))
		assert.Equal(t, 3, sqltest.One[int](t, s.Database(), "SELECT count(*) FROM jobs"))
		assert.Equal(t, "last", sqltest.One[string](t, s.Database(), "SELECT coalesce(msg_key, '') FROM jobs ORDER BY id DESC LIMIT 1"))
	})
}

func TestUnique_IsKeptByAnExpiredJobThatRunsOrHasAStep(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		started, finish := make(chan struct{}), make(chan struct{})
		defer close(finish)
		running := s.submit(t, func(context.Context, *settle.Delivery) error {
			close(started)
			<-finish
			return nil
		}, job.Unique("running"), job.Expires(time.Hour))
		sleeping := s.submit(t, chargeThen(func(ctx context.Context, _ *settle.Delivery) error {
			return job.Sleep(ctx, "pause", 48*time.Hour)
		}), job.Unique("sleeping"), job.Expires(time.Hour))
		s.start(t, false)
		<-started
		s.await(t, sleeping, isDelayed)
		s.expireRows(t, "jobs")

		assert.Equal(t, running, s.submit(t, succeed, job.Unique("running"), job.Expires(time.Hour)))
		assert.Equal(t, sleeping, s.submit(t, succeed, job.Unique("sleeping")))
	})
}

func TestUnique_IsFreedByAnExpiredOutboxRecord(t *testing.T) {
	eachShop(t, 5*time.Minute, func(t *testing.T, s *shop) {
		box := outbox.New(s.database, outbox.Standard("outbox"), outbox.Options{})
		require.NoError(t, box.CreateTable(t.Context()))
		record := func(expires time.Duration, inTx bool) int {
			m := settle.Message{To: "orders", Expires: expires, Unique: settle.Unique{Key: "k"}}
			if inTx {
				tx, err := s.pool.BeginTx(t.Context(), nil)
				require.NoError(t, err)
				require.NoError(t, box.Record(t.Context(), s.execer(tx), m))
				require.NoError(t, tx.Commit())
			} else {
				require.NoError(t, box.Publisher().Publish(t.Context(), m))
			}
			return sqltest.One[int](t, s.Database(), "SELECT count(*) FROM outbox")
		}
		assert.Equal(t, 1, record(time.Hour, false))
		assert.Equal(t, 1, record(time.Hour, true))
		s.expireRows(t, "outbox_relay")
		assert.Equal(t, 2, record(time.Hour, true))
		s.expireRows(t, "outbox_relay")
		assert.Equal(t, 3, record(0, false))
		assert.Equal(t, 3, record(time.Hour, false))
	})
}

func TestUnique_WithExpiresNeedsToSeeARunningJob(t *testing.T) {
	table := sqlq.Standard("jobs", "default")
	table.Form = sqlq.RowLock{}
	db := openTable(t, sqltest.Postgres, table)
	_, err := resize.Enqueue(t.Context(), db.queue, 1, job.Unique("k"), job.Expires(time.Hour))
	assert.ErrorContains(t, err, "set Table.Form to Lease")
	assert.True(t, settle.IsPermanent(err))
}
