package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"
	_ "time/tzdata" // resuming a stored schedule needs its zone, which the host may lack

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq/schedule"
)

// This file is `settle stored-schedules`.

// storedPageSize is the most schedules that one query reads.
const storedPageSize = 1000

// storedChange is a subcommand that changes one stored schedule.
type storedChange struct {
	name, usage string
	did         string // the result, with %q for the schedule
	question    string // the request to confirm, if the change needs that
	apply       func(*schedule.Store, context.Context, string) error
}

var storedChanges = []storedChange{
	{"pause", "pause a schedule; its runs are skipped", "paused the schedule %q", "", (*schedule.Store).Pause},
	{"resume", "resume a schedule; its skipped runs are not made up", "resumed the schedule %q", "", (*schedule.Store).Resume},
	{"run", "request one extra job, even if the schedule is paused", "requested a run of the schedule %q; it is skipped if another job holds its unique key", "", (*schedule.Store).RunNow},
	{"delete", "delete a schedule permanently, after confirmation", "deleted the schedule %q", "permanently delete the schedule %q?", (*schedule.Store).Delete},
}

func (s *shell) storedSchedulesCommand() *cli.Command {
	storeFlag := func() cli.Flag {
		return &cli.StringFlag{Name: "store", Validator: checkStoreName, Usage: "`TABLE` of the store, or SCHEMA.TABLE (default: the only one in the database)"}
	}
	below := []*cli.Command{s.command("list", "list schedules by name, with their last and next run", "", s.storedList, []cli.Flag{
		storeFlag(),
		&cli.StringFlag{Name: "prefix", Usage: "select the names that begin with `TEXT`; case-sensitive, without wildcards"},
		onlyFlag(),
		&cli.IntFlag{Name: "limit", Aliases: []string{"n"}, Value: 100, Usage: "list at most `N`; 0 lists all"},
		&cli.StringFlag{Name: "after", Usage: "start after the schedule `NAME`"},
	})}
	for _, c := range storedChanges {
		flags := []cli.Flag{storeFlag(), &cli.BoolFlag{Name: "dry-run", Usage: "check that the schedule exists; change nothing"}}
		if c.question != "" {
			flags = append(flags, yesFlag())
		}
		action := func(ctx context.Context, cmd *cli.Command) error {
			return markNotFound(s.changeStored(ctx, cmd.String("store"), c))
		}
		below = append(below, s.command(c.name, c.usage, "NAME", action, flags))
	}
	return s.command("stored-schedules", "list, pause, resume, run and delete the schedules that are stored as data", "", s.group, nil, below...)
}

// store returns the store of schedules in a table. It has no target, so it enqueues nothing.
func (t *sqlBackend) store(name string) *schedule.Store {
	schema, table := splitName(t.scope.qualify(name))
	return &schedule.Store{DB: t, TableSchema: schema, Table: table}
}

// openStore opens the named store, or else the only one that the database has.
func (s *shell) openStore(ctx context.Context, name string) (store *schedule.Store, end func(), err error) {
	t, err := s.openDatabase("set -url to the database that has the stored schedules")
	if err != nil {
		return nil, nil, err
	}
	if name == "" {
		name, err = t.onlyStore(ctx)
	}
	if err != nil {
		t.close()
		return nil, nil, err
	}
	return t.store(name), t.close, nil
}

// checkStoreName validates -store. An empty name would select the default table.
func checkStoreName(name string) error {
	if _, table := splitName(name); table == "" {
		return errors.New("invalid -store; write TABLE or SCHEMA.TABLE")
	}
	return misplacedURL(name)
}

func (t *sqlBackend) onlyStore(ctx context.Context) (string, error) {
	found, err := t.discover(ctx)
	switch {
	case err != nil:
		return "", err
	case len(found.stores) == 0:
		return "", usageErrorf("no table of stored schedules found; check -table-prefix and -schema, name it with -store, or create it with settle migrate -tables %s", storeKind)
	case len(found.stores) > 1:
		return "", usageErrorf("the database has several tables of stored schedules; set -store to one of: %s", choices(found.stores))
	}
	return found.stores[0], nil
}

// storedList is `settle stored-schedules list`.
func (s *shell) storedList(ctx context.Context, cmd *cli.Command) error {
	storeName, limit := cmd.String("store"), cmd.Int("limit")
	query := schedule.StoredQuery{Prefix: cmd.String("prefix"), Only: schedule.StoredFilter(cmd.String("only")), After: cmd.String("after")}
	if err := s.args.none("select names with -prefix, and the table with -store"); err != nil {
		return err
	}
	if limit < 0 {
		return usageErrorf("invalid -limit %d; use a positive number, or 0 to list all", limit)
	}
	store, end, err := s.openStore(ctx, storeName)
	if err != nil {
		return err
	}
	defer end()
	all, next, err := readStored(ctx, store, query, limit)
	if err != nil {
		return err
	}
	if err := s.printStored(all); err != nil {
		return err
	}
	if next != "" {
		s.note("\nfor the next page, add -after %s", shellQuote(next))
	}
	return nil
}

// readStored is like [schedule.Store.Browse] for any limit. A limit of 0 reads all.
func readStored(ctx context.Context, store *schedule.Store, query schedule.StoredQuery, limit int) (all []schedule.Stored, next string, err error) {
	for {
		query.Limit = storedPageSize
		if limit > 0 {
			query.Limit = min(query.Limit, limit-len(all))
		}
		var page schedule.StoredPage
		if query.Only == "" { // List saves counting all schedules for each page
			page.Schedules, page.Next, err = store.List(ctx, query.Prefix, query.After, query.Limit)
		} else {
			page, err = store.Browse(ctx, query)
		}
		all = append(all, page.Schedules...)
		if err != nil || page.Next == "" || len(all) == limit {
			return all, page.Next, err
		}
		query.After = page.Next
	}
}

func (s *shell) printStored(all []schedule.Stored) error {
	var rows []table.Row
	for _, e := range all {
		job, unreadable := e.Job()
		var failure string
		if err := cmp.Or(e.Err, unreadable); err != nil {
			failure = err.Error()
		}
		state := scheduleState{
			last: e.Last, next: e.Next, job: e.LastJob, skipped: e.Skipped, skipReason: e.SkipReason, runSkipped: e.RunSkipped, keyHolder: e.KeyHolder,
			paused: e.Paused, overdue: e.Overdue, blocked: e.Blocked, ended: e.Ended, runRequested: e.RunRequested, failure: failure,
		}
		if !s.json {
			rows = append(rows, append(table.Row{shownName(e.Name), storedWhen(e), shownName(e.Destination), line(job.Type, narrow)}, state.cells()...))
			continue
		}
		err := s.printJSON(state.fields(map[string]any{
			"name": e.Name, "when": e.When.String(), "queue": e.Destination, "type": job.Type, "run_requested": e.RunRequested, "error": failure,
			"start": utc(e.Start), "end": utc(e.End), "spread_seconds": e.Spread.Seconds(), "ended": e.Ended,
		}))
		if err != nil {
			return err
		}
	}
	if len(rows) > 0 {
		s.print(append(table.Row{"name", "when", "queue", "type"}, scheduleColumns...), rows)
	} else if !s.json {
		s.note("no matching stored schedules")
	}
	return nil
}

// storedWhen describes the instants of a schedule with its bounds and spread.
func storedWhen(e schedule.Stored) string {
	text := line(e.When.String(), wide)
	if !e.Start.IsZero() {
		text += ", from " + formatTime(e.Start)
	}
	if !e.End.IsZero() {
		text += ", until " + formatTime(e.End)
	}
	if e.Spread > 0 {
		text += ", spread over " + e.Spread.String()
	}
	return text
}

// changeStored runs one of storedChanges.
func (s *shell) changeStored(ctx context.Context, storeName string, c storedChange) error {
	args, err := s.args.take("NAME")
	if err != nil {
		return err
	}
	name := args[0]
	store, end, err := s.openStore(ctx, storeName)
	if err != nil {
		return err
	}
	defer end()
	before, err := store.Get(ctx, name)
	if err != nil {
		return err
	}
	result := fmt.Sprintf("dry run: would %s the schedule %q", c.name, name)
	if !s.dryRun {
		if c.question != "" {
			err = s.confirm(fmt.Sprintf(c.question, name))
		}
		if err == nil {
			err = c.apply(store, ctx, name)
		}
		if err != nil {
			return err
		}
		result = fmt.Sprintf(c.did, name)
	}
	return s.printScheduleChange(result, map[string]any{"name": name, "action": c.name, "dry_run": s.dryRun}, storedLoss(c.name, before, time.Now()))
}

// storedLoss returns the runs that the named change drops. A store does not record when a pause began.
func storedLoss(change string, e schedule.Stored, now time.Time) entryLoss {
	switch {
	case change == "pause" && e.Overdue && !e.Paused && !e.Next.IsZero() && e.Next.Before(now):
		return missedLoss(e.Next)
	case change != "resume" || !e.Paused:
		return entryLoss{}
	}
	return entryLoss{"any runs that were due during the pause are not made up", map[string]any{"dropped_until": utc(now)}}
}
