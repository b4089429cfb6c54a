package control

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/internal/util/ctxtime"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

func jobsTable(db DB, lease time.Duration) *engine.Queue {
	table := sqlq.Standard("jobs", "work")
	table.Form = sqlq.Lease{For: lease}
	return engine.NewQueue(db.Database(), table)
}

// workerProcess consumes the table and appends each start and end of a handler to a shared file.
func workerProcess(args []string) error {
	kind := args[0]
	url := args[1]
	path := args[2]
	name := args[3]
	lease, err := time.ParseDuration(args[4])
	if err != nil {
		return err
	}
	db, err := openURL(kind, url)
	if err != nil {
		return err
	}
	journal, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	rt := &settle.Runtime{Control: New(db, Options{Lease: lease, Logger: silent}), Logger: silent}
	rt.Handle(jobsTable(db, lease), func(ctx context.Context, d *settle.Delivery) settle.Outcome {
		fmt.Fprintln(journal, "start", name, d.Key, d.ID)
		ctxtime.Sleep(ctx, 30*time.Millisecond) // the job's work
		fmt.Fprintln(journal, "end", name, d.Key, d.ID)
		return settle.Ack()
	}, settle.Options{Workers: 4})
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute) // in case the test is killed
	defer cancel()
	return rt.Run(ctx)
}

// history is the result of replaying a journal.
type history struct {
	peak    map[string]int // by key, and in total under the empty key
	ended   map[string]bool
	running map[[2]string]string // the key of each process and job
	busy    string               // the process that last started a job
	cut     int                  // handlers that were running in a killed process
}

func replay(t *testing.T, path string) history {
	text, err := os.ReadFile(path)
	assert.NoError(t, err)
	h := history{peak: map[string]int{}, ended: map[string]bool{}, running: map[[2]string]string{}}
	killed := map[string]bool{}
	for line := range strings.Lines(string(text)) {
		switch f := strings.Fields(line); {
		case !strings.HasSuffix(line, "\n"):
		case f[0] == "kill":
			killed[f[1]] = true
			for job := range h.running {
				if job[0] == f[1] {
					delete(h.running, job)
					h.cut++
				}
			}
		case f[0] == "end":
			delete(h.running, [2]string{f[1], f[3]})
			h.ended[f[3]] = true
		case !killed[f[1]]:
			h.running[[2]string{f[1], f[3]}] = f[2]
			h.busy = f[1]
			now := map[string]int{"": len(h.running)}
			for _, key := range h.running {
				now[key]++
			}
			for key, n := range now {
				h.peak[key] = max(h.peak[key], n)
			}
		}
	}
	return h
}

func TestConcurrency_HoldsWhileProcessesAreKilled(t *testing.T) {
	services.Extended(t)
	eachDatabase(t, func(t *testing.T, f *fleet) {
		const total, perKey, step = 3, 2, 20
		kills := 4
		if services.All() {
			kills = 12
		}
		jobs := step * (kills + 2)
		lease := services.Patience(2 * time.Second)
		queue := jobsTable(f.db, lease)
		require.NoError(t, queue.CreateTable(t.Context()))
		require.NoError(t, f.ctl.SetLimit(t.Context(), "jobs/work", Limit{Concurrency: total}))
		require.NoError(t, f.ctl.SetLimit(t.Context(), "jobs/work", Limit{By: ByKey, Concurrency: perKey}))
		path := filepath.Join(t.TempDir(), "journal")
		journal, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600)
		require.NoError(t, err)
		defer journal.Close()
		published := 0
		publish := func(n int) {
			msgs := make([]settle.Message, n)
			for i := range msgs {
				msgs[i] = settle.Message{ID: strconv.Itoa(published + i), Key: "tenant" + strconv.Itoa(i/5%2)}
			}
			require.NoError(t, queue.Publish(t.Context(), msgs...))
			published += n
		}
		workers := map[string]*sqltest.Process{}
		spawned := 0
		spawn := func() {
			spawned++
			name := strconv.Itoa(spawned)
			workers[name] = sqltest.Spawn(t, "worker", f.kind, f.url, path, name, lease.String())
		}
		for range 4 {
			spawn()
		}
		for range kills {
			publish(step)
			var victim string
			f.await("progress", func() bool {
				h := replay(t, path)
				victim = h.busy
				return len(h.ended) >= published-step/2 && workers[victim] != nil
			})
			fmt.Fprintln(journal, "kill", victim)
			workers[victim].Kill()
			delete(workers, victim)
			spawn()
		}
		publish(jobs - published)
		f.await("all jobs to end", func() bool { return len(replay(t, path).ended) == jobs })
		sqltest.Eventually(t, f.db.Database(), 0, "SELECT count(*) FROM jobs")

		h := replay(t, path)
		assert.LessOrEqual(t, h.peak[""], total)
		assert.Greater(t, h.peak[""], 1)
		assert.LessOrEqual(t, max(h.peak["tenant0"], h.peak["tenant1"]), perKey)
		t.Logf("%d jobs, %d kills that cut %d handlers, peaks %v", jobs, kills, h.cut, h.peak)
	})
}
