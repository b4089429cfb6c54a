// This file replaces appwriter/jobs.go in the program that leaves workflows at their waits. See ../generate.sh.

package main

import (
	"context"
	"fmt"
	"log"
	"maps"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/engine"
)

var roots = []string{
	"sleep", "signal", "undelivered signal", "delivered signal", "timeout", "overdue signal", "second round", "early signal",
	"children", "unstarted children", "finished children", "dead", "resumed", "cancelled", "nested",
	"loop of sleeps", "loop of signals", "loop of children", "parallel",
}

// world is what the handlers have seen.
var world = struct {
	sync.Mutex
	ids     map[string]string // by the job's name
	keys    map[string]string // by position, since the dump
	steps   map[string]bool   // the plain steps that have run
	lastRun time.Time
	lastID  int // at the dump
}{ids: map[string]string{}, keys: map[string]string{}, steps: map[string]bool{}}

// write leaves the jobs at their waits. After the dump, the release finishes them, and the table "continuation"
// lists what it has done: the idempotency key of each function that it called, and each result.
func write[Q app.Queue](db app.DB[Q]) {
	a := newApp(db)
	check(a.Migrate(ctx))
	flows := engine.NewQueue(db.Database(), a.EnqueueOnly("flows").Table())
	fmt.Println(flows.Schema())
	fmt.Println(a.Scheduler.Schema())
	fmt.Println(a.Control.Schema())
	fmt.Println(a.Batches(a.EnqueueOnly("flows")).Schema())
	for _, m := range a.ChildMigrations() {
		for _, statement := range m.Up {
			fmt.Println(statement + ";")
		}
	}
	writePauses(a)
	writeHolds(a)
	writeOutbox(db)

	for _, name := range roots {
		world.ids[name] = must(flow.Enqueue(ctx, flows, name))
	}
	send := func(name, round string) {
		check(approval.For(round).Send(ctx, flows, world.ids[name], "for "+name+round))
	}
	send("early signal", "")
	send("loop of signals", "0")
	send("parallel", "0")
	began := time.Now()
	runUntilIdle(db, "flows")
	check(flows.Cancel(ctx, world.ids["cancelled"]))
	send("delivered signal", "")
	runUntilIdle(db) // delivers the signal and cancels the child, but runs no job
	check(flows.Resume(ctx, world.ids["resumed"]))
	send("undelivered signal", "")
	send("overdue signal", "")
	if time.Since(began) > nap {
		log.Panic("a sleep has ended too early; run the script on an idle machine")
	}
	// A parent also checks its children once an hour. In an older fixture, that would hide a missed wake-up.
	for _, name := range []string{"children", "unstarted children", "loop of children"} {
		must(db.Database().DB.Exec(ctx, "UPDATE jobs SET retry_after = (SELECT latest FROM "+
			"(SELECT max(retry_after) AS latest FROM jobs WHERE queue = 'flows') AS t) WHERE id = "+world.ids[name]))
	}
	world.lastID = count(db, "SELECT max(id) FROM jobs")

	afterDump = func() {
		fmt.Println("CREATE TABLE continuation (kind VARCHAR(10), name VARCHAR(100), value VARCHAR(2000));")
		list := func(kind string, values map[string]string) {
			for _, name := range slices.Sorted(maps.Keys(values)) {
				fmt.Printf("INSERT INTO continuation VALUES ('%s', '%s', '%s');\n", kind, name, values[name])
			}
		}
		list("id", world.ids)
		clear(world.keys)
		for name, rounds := range lastSignals {
			for _, round := range rounds {
				send(name, round)
			}
		}
		check(flows.Resume(ctx, world.ids["dead"]))
		check(flows.Resume(ctx, world.ids["cancelled"]))
		time.Sleep(nap)
		runUntilIdle(db, "flows", "later")
		results := map[string]string{}
		for _, name := range roots {
			results[name] = must(flow.Result(ctx, flows, world.ids[name]))
		}
		list("key", world.keys)
		list("result", results)
	}
}

func newApp[Q app.Queue](db app.DB[Q]) *app.App[Q] {
	a := app.New(db, app.Config{Batches: batch.Options{Every: 20 * time.Millisecond}})
	a.Router.Use(flow, approval)
	flow.Work(a.Router, func(ctx context.Context, name string, d *settle.Delivery) (string, error) {
		world.Lock()
		world.ids[name], world.lastRun = d.ID, time.Now()
		world.Unlock()
		s := &script{ctx: ctx, path: name, fails: world.lastID == 0, note: func(ctx context.Context, position string, isPlainStep bool) {
			world.Lock()
			defer world.Unlock()
			if world.steps[position] {
				log.Fatal("a step has run twice: ", position)
			}
			world.steps[position] = isPlainStep
			world.keys[position] = job.IdempotencyKey(ctx)
			if must(strconv.Atoi(d.ID)) > world.lastID {
				world.keys[position] = "of a new job"
			}
		}}
		s.run(name)
		return s.out, s.err
	})
	return a
}

// runUntilIdle consumes the signals and the queues until no handler has started for three seconds.
func runUntilIdle[Q app.Queue](db app.DB[Q], queues ...string) {
	a := newApp(db)
	for _, name := range queues {
		a.Queue(name, 4)
	}
	running, stop := context.WithCancel(ctx)
	go func() {
		defer stop()
		for a.Runtime.Ready() != nil {
			time.Sleep(10 * time.Millisecond)
		}
		for pause := 3 * time.Second; pause > 0; {
			time.Sleep(pause)
			world.Lock()
			pause = time.Until(world.lastRun.Add(3 * time.Second))
			world.Unlock()
		}
	}()
	check(a.Run(running))
}

func count[Q app.Queue](db app.DB[Q], query string) (n int) {
	rows := must(db.Database().DB.Query(ctx, query))
	defer rows.Close()
	rows.Next()
	check(rows.Scan(&n))
	return n
}
