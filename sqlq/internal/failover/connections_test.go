package failover

import (
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
)

func eachSite(t *testing.T, test func(*testing.T, *site)) {
	eachSiteIn(t, sqltest.ExtendedOnMySQL, test)
}

// eachSiteIn is like eachSite, with other tiers for the servers.
func eachSiteIn(t *testing.T, tiers services.Tiers, test func(*testing.T, *site)) {
	t.Parallel()
	for _, kind := range servers {
		t.Run(string(kind.shared), func(t *testing.T) {
			tiers.Declare(t, string(kind.shared))
			t.Parallel()
			test(t, newSite(t, kind, kind.shared, false))
		})
	}
}

func (s *site) limitConnections(t *testing.T, limit string) {
	s.exec(t, strings.TrimSuffix(s.server.connectionLimit[0], "1")+limit)
}

// holdConnections takes n connections from the queues' pool until release is called.
func holdConnections(t *testing.T, c client, n int) (release func()) {
	var held []engine.Conn
	release = sync.OnceFunc(func() {
		for _, conn := range held {
			assert.NoError(t, conn.Close())
		}
	})
	t.Cleanup(release)
	for range n {
		conn, err := c.Database().DB.Conn(t.Context())
		require.NoError(t, err)
		held = append(held, conn)
	}
	return release
}

func TestConnectionLimit_WarnsAtStart(t *testing.T) {
	eachSiteIn(t, nil, func(t *testing.T, s *site) {
		warnings := func(limit string) string {
			s.limitConnections(t, limit)
			q := sqltest.Create(t, s.connect(t).Database(), jobs("main"))
			return strings.Join(sqltest.OpenWarnings(t, q, settle.Options{}), "\n")
		}
		assert.Regexp(t, `can open 10 connections but .* allows 9, .* raise the limit by 11 .* set MaxConns to 4 .* to 2 in total`, warnings("9"))
		assert.NotContains(t, warnings("10"), "can open")
		s.wrap = true
		assert.NotContains(t, warnings("9"), "can open")
	})
}

func TestConnectionLimit_AdviceWorksWhenFollowed(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		s.limitConnections(t, "9")
		table := sqltest.In(jobs("main"), sqlq.RowLock{})
		before := s.connect(t)
		warnings := sqltest.OpenWarnings(t, sqltest.Create(t, before.Database(), jobs("main")), settle.Options{})
		require.NoError(t, before.Close())
		advice := regexp.MustCompile(`set MaxConns to (\d+) .* to (\d+) in total`).FindStringSubmatch(strings.Join(warnings, "\n"))
		require.NotNil(t, advice, warnings)
		size, err := strconv.Atoi(advice[1])
		require.NoError(t, err)
		workers, err := strconv.Atoi(advice[2])
		require.NoError(t, err)

		var after client
		if s.server.isPostgres() {
			after, err = postgres.Open(s.line.URL(), postgres.Options{MaxConns: size, Notify: true})
		} else {
			after, err = mysql.Open(s.line.URL(), mysql.Options{MaxConns: size})
		}
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, after.Close()) })
		sqltest.Open(t, engine.NewQueue(after.Database(), table), settle.Registration{Workers: workers, Notify: func(n settle.Notice) {
			assert.NotContains(t, fmt.Sprint(n.Err), "can open")
		}})
	})
}

func TestConnectionLimit_IdleConnectionsYieldToTheOtherPool(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		s.limitConnections(t, "4")
		c := s.connect(t)
		holdConnections(t, c, 4)()
		require.Eventually(t, func() bool { return c.SQL().PingContext(t.Context()) == nil }, sqltest.Deadline, poll)
	})
}

func TestConnectionLimit_PublishWaitsForAConnection(t *testing.T) {
	eachSiteIn(t, sqltest.ExtendedOnMariaDB, func(t *testing.T, s *site) {
		s.limitConnections(t, "2")
		c := s.connect(t)
		q := sqltest.Create(t, c.Database(), jobs("main"))
		sqltest.Publish(t, q, "1")
		release := holdConnections(t, c, 2)
		failures := 0
		c.Database().OnError = func(error) {
			failures++
			if failures == 15 { // more than the retries after a deadlock
				release()
			}
		}
		sqltest.Publish(t, q, "2")
		assert.GreaterOrEqual(t, failures, 15)
	})
}

func TestTimeout_ClosesUnresponsiveIdleConnections(t *testing.T) {
	eachSiteIn(t, sqltest.ExtendedOnMySQL, func(t *testing.T, s *site) {
		s.wrap = true
		c := s.connect(t)
		c.SQL().SetMaxIdleConns(maxConns)
		holdConnections(t, c, maxConns)()
		s.line.Blackhole()
		defer s.line.Restore()
		ctx, cancel := context.WithTimeout(t.Context(), poll)
		defer cancel()
		_, err := c.Database().DB.Exec(ctx, "SELECT 1")
		require.Error(t, err)
		require.Eventually(t, func() bool {
			if db, ok := c.(*postgres.DB); ok {
				return db.Pool().Stat().TotalConns() <= 1
			}
			return c.SQL().Stats().OpenConnections <= 1
		}, sqltest.Deadline, poll)
	})
}

// onWrite is a log destination that calls a function.
type onWrite func()

func (f onWrite) Write(p []byte) (int, error) {
	f()
	return len(p), nil
}

func TestSetDefaultLimit_WaitsForTheDatabase(t *testing.T) {
	eachSite(t, func(t *testing.T, s *site) {
		c := s.connect(t)
		limit := control.Limit{Rate: 50}
		ctl := control.New(c, control.Options{Logger: sqltest.Quiet})
		err := ctl.SetDefaultLimit(t.Context(), "jobs", limit)
		require.ErrorIs(t, err, control.ErrNoTable)
		require.NotErrorIs(t, err, context.DeadlineExceeded, "a missing table is not retried")
		require.NoError(t, ctl.CreateTable(t.Context()))

		end := connectionsCut.begin(t, s)
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		require.Error(t, ctl.SetDefaultLimit(ctx, "jobs", limit))
		require.Error(t, ctx.Err(), "it returned before the deadline")

		ctl = control.New(c, control.Options{Logger: slog.New(slog.NewTextHandler(onWrite(end), nil))})
		require.NoError(t, ctl.SetDefaultLimit(t.Context(), "jobs", limit))
		q, err := ctl.Queue(t.Context(), "jobs")
		require.NoError(t, err)
		assert.Equal(t, []control.Limit{limit}, q.Limits)
	})
}
