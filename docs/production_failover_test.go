package docs

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/faults"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/postgres"
)

// The service runs under load while its primary fails and the standby is promoted. The test logs the
// recovery times that sql-failover.md states.
// These are the seconds after the promotion, as the worst of four runs over loopback on two busy AMD EPYC
// cores, with PostgreSQL 18 and 16 clients that each enqueue once a second:
//
//	            enqueues  jobs  batches  listener
//	switchover  1.0       0.5   1.0      1.6
//	killed      1.1       0.5   1.0      0.7
//	frozen      7.7       6.8   11.5     6.7
func TestProduction_FollowsAFailover(t *testing.T) {
	services.TestAll(t)
	nodes := services.URLs(t, services.PostgresCluster)
	faults.Exclusive(t, string(services.PostgresCluster))
	program := buildService(t, sqltest.Postgres)
	for name, fail := range map[string]func(testing.TB, services.Service){
		"switchover": services.Stop, "killed": services.Kill, "frozen": services.Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			services.Ctl(t, services.PostgresA, "-c", "DROP SCHEMA public CASCADE; CREATE SCHEMA public")
			t.Cleanup(func() {
				services.Stop(t, services.PostgresCluster)
				services.Start(t, services.PostgresCluster)
			})
			load := startSignUps(t, startService(t, program, bothHosts(t, nodes)))
			standby, err := postgres.Open(nodes[1], postgres.Options{})
			require.NoError(t, err)
			defer standby.Close()
			holds := func(query string, args ...any) func() bool {
				return func() (yes bool) {
					return standby.Pool().QueryRow(t.Context(), query, args...).Scan(&yes) == nil && yes
				}
			}
			require.Eventually(t, holds("SELECT count(processed_at) > 100 FROM shop_jobs"), sqltest.Deadline, recoveryPoll)

			fail(t, services.PostgresA)
			require.True(t, holds("SELECT pg_promote()")())
			promoted := time.Now()
			load.promoted.Store(true)
			emails := standby.Queue(sqlq.Jobs("shop_jobs", "emails"))
			id, err := job.Define[struct{}]("email.digest").Enqueue(t.Context(), emails, struct{}{})
			require.NoError(t, err)
			b, err := batch.New(emails, batch.Options{}).Create(t.Context())
			require.NoError(t, err)
			_, err = job.Define[struct{}]("email.digest").Enqueue(t.Context(), b, struct{}{})
			require.NoError(t, err)
			require.NoError(t, b.Close(t.Context()))

			var waits sync.WaitGroup
			for path, recovered := range map[string]func() bool{
				"enqueues": func() bool { return load.recovered.Load() == signUpClients },
				"jobs":     holds("SELECT processed_at IS NOT NULL FROM shop_jobs WHERE id::text = $1", id),
				"listener": holds("SELECT count(*) > 0 FROM pg_stat_activity WHERE query LIKE 'LISTEN%'"),
				"batches": func() bool {
					status, err := b.Status(t.Context())
					return err == nil && status.State == batch.Succeeded
				},
			} {
				waits.Go(func() {
					if assert.Eventually(t, recovered, sqltest.Deadline, recoveryPoll, path) {
						t.Logf("%s: %s resumed %.1f s after the promotion", name, path, time.Since(promoted).Seconds())
					}
				})
			}
			waits.Wait()

			load.stop()
			// A job whose claim or ack was lost waits for its lease to end.
			assert.Eventually(t, holds("SELECT bool_and(queue = 'emails' AND processed_at IS NOT NULL) FROM shop_jobs"), 2*sqltest.Deadline, recoveryPoll)
			if name == "switchover" {
				assert.Condition(t, holds("SELECT count(*) - 2 >= $1 FROM shop_jobs", load.accepted.Load()), "a switchover loses no job")
			}
		})
	}
}

const (
	recoveryPoll  = 100 * time.Millisecond
	signUpClients = 16 // the size of the service's pool
)

// bothHosts returns a DSN that finds the primary among two nodes.
func bothHosts(t *testing.T, nodes []string) string {
	first, err := url.Parse(nodes[0])
	require.NoError(t, err)
	second, err := url.Parse(nodes[1])
	require.NoError(t, err)
	first.Host += "," + second.Host
	return first.String() + "&target_session_attrs=read-write"
}

// startService runs the service with batches until the test ends, and returns its public address.
func startService(t *testing.T, program, dsn string) string {
	service := exec.CommandContext(t.Context(), program)
	service.Env = append(os.Environ(), "WITH_BATCHES=1", "DATABASE_URL="+dsn)
	stdout, err := service.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, service.Start())
	address := make(chan string, 1)
	var reading sync.WaitGroup
	reading.Go(func() {
		defer close(address)
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			var record struct{ Level, Msg, Public string }
			assert.NoError(t, json.Unmarshal(lines.Bytes(), &record))
			if record.Msg == "listening" {
				address <- record.Public
			}
			if record.Level != "INFO" {
				t.Log(lines.Text())
			}
		}
	})
	t.Cleanup(func() {
		reading.Wait()
		_ = service.Wait() // the end of the test has killed it
	})
	return <-address
}

// signUps is a group of HTTP clients. Each signs up once a second, without a timeout.
type signUps struct {
	stop      func()
	promoted  atomic.Bool
	accepted  atomic.Int64
	recovered atomic.Int64 // clients with a successful request that began after the promotion
}

func startSignUps(t *testing.T, address string) *signUps {
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	s := &signUps{stop: func() {
		cancel()
		clients.Wait()
	}}
	t.Cleanup(s.stop)
	request, err := http.NewRequest("POST", fmt.Sprintf("http://%s/signup?email=ann@example.com", address), nil)
	require.NoError(t, err)
	for range signUpClients {
		recovered := sync.OnceFunc(func() { s.recovered.Add(1) })
		clients.Go(func() {
			for ctxtime.Sleep(ctx, time.Second) {
				late := s.promoted.Load()
				response, err := http.DefaultClient.Do(request.Clone(ctx))
				if err != nil || response.Body.Close() != nil || response.StatusCode != http.StatusOK {
					continue
				}
				s.accepted.Add(1)
				if late {
					recovered()
				}
			}
		})
	}
	return s
}
