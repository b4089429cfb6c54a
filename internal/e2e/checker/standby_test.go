package checker

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/settlemq/settle/internal/testkit/pooler"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// This file has the runs whose workers read from a lagging standby. The test itself reads the primary.

// standbyLag outlasts the time after which a consumer checks whether its running rows still exist.
const standbyLag = time.Second

func TestHistory_WithLaggingReads(t *testing.T) {
	services.Extended(t)
	runs := map[string]config{"app": appOn(onPostgres, manyWorkers, noLimit, uniqueUntilDone)}
	random := rand.New(rand.NewPCG(fixedSeed, 0))
	for i, with := range []feature{durableSteps, jobBatches, advisoryLock} {
		dimension := slices.IndexFunc(dimensions, func(d []feature) bool { return slices.Contains(d, with) })
		runs[strconv.Itoa(i+1)] = complete(nil, pair{{0, onPostgres}, {dimension, with}}, nil, random)
	}
	for _, server := range []services.Service{services.Postgres, services.Pgpool} {
		for name, c := range runs {
			t.Run(string(server)+"/"+name, func(t *testing.T) {
				if server == services.Pgpool {
					services.TestAll(t)
				}
				t.Parallel()
				t.Logf("configuration: %v", c)
				w := newWorkload(newCluster(t, append(slices.Clip(c), laggingReads), server, rand.New(rand.NewPCG(fixedSeed, 1))))
				defer func() {
					if t.Failed() {
						t.Logf("all events: %s", keepEvents(t, w.history))
					}
				}()
				w.run()
				w.check()
			})
		}
	}
}

// behindStandby returns the workers' address of the database, and leaves that of its primary in s.
func behindStandby(t *testing.T, s *setup, server services.Service) string {
	if server != services.Pgpool {
		p := pooler.New(t, s.DatabaseURL)
		p.Lag(standbyLag)
		return p.URL()
	}
	proxied := s.DatabaseURL
	s.DatabaseURL = sqltest.BehindPgpool(t, proxied)
	return proxied
}
