package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/format/tableprefix"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/inbox"
)

// This file is `settle init`: the migrations of several tables as one set.

const (
	storeKind    = "stored-schedule"
	tableKinds   = "queue,batch,outbox,inbox,schedule,control," + storeKind + ",children,steps,signals" // those of -tables all
	tableChoices = "all (" + tableKinds + "), or some of those"
)

var migrationTools = map[string]sqlq.Tool{"golang-migrate": sqlq.GolangMigrate, "goose": sqlq.Goose}

// schema prints the migrations of the tables in -tables, or appends those that -dir lacks. A file's
// name identifies its step, so the numbers of existing files never change.
func (s *shell) schema(_ context.Context, cmd *cli.Command) error {
	dir := cmd.String("dir")
	tool, known := migrationTools[cmp.Or(cmd.String("tool"), "golang-migrate")]
	if !known {
		return usageErrorf("-tool %s: use goose or golang-migrate", cmd.String("tool"))
	}
	db, end, err := s.dialectOf()
	if err != nil {
		return err
	}
	defer end()
	var tables []*tableItem
	var all sqlq.Migrations
	for _, item := range tableItems(cmd.String("tables")) {
		table, err := s.parseTableItem(db, item)
		if err != nil {
			return err
		}
		tables = append(tables, table)
		all = append(all, table.stepsFor(dir, cmd.Bool("baseline"))...)
	}
	s.warnOfSplitSchema(tables)
	for _, m := range all {
		if dir == "" {
			_, err = fmt.Fprintf(s.out, "-- %s\n%s\n", m.Name, sqlq.SQL(m.Up))
		} else if files := m.Files(tool); !hasMigration(dir, files[0].Name) {
			err = s.writeMigration(dir, files)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// tableItems returns the items of -tables.
func tableItems(list string) []string {
	if list == "all" {
		list = tableKinds
	}
	return strings.Split(list, ",")
}

// tableItem is one item of -tables: KIND[=NAME][@VERSION].
type tableItem struct {
	kind, name string
	version    int // of the existing table, or 0
	steps      sqlq.Migrations
}

func (s *shell) parseTableItem(db *engine.Database, item string) (*tableItem, error) {
	spec, at, exists := strings.Cut(item, "@")
	version, err := strconv.Atoi(at)
	if exists && (err != nil || version < 1) {
		return nil, usageErrorf("-tables %s: write the version of the existing table after @, as in queue@6", item)
	}
	kind, name, _ := strings.Cut(spec, "=")
	scope := s.scope
	name = scope.qualify(cmp.Or(name, map[string]string{
		"queue":    s.queueTable(),
		"batch":    s.queueTable(), // named after the job table
		"children": s.queueTable(),
		"steps":    s.queueTable(),
		"signals":  s.queueTable(),
		"outbox":   scope.prefix + "outbox",
		"inbox":    scope.prefix + "inbox",
		"schedule": scope.prefix + tableprefix.Schedules,
		"control":  s.controlTable(),
		storeKind:  scope.prefix + tableprefix.StoredSchedules,
	}[kind]))
	schema, table := splitName(name)
	backend := &sqlBackend{db: db}
	var steps sqlq.Migrations
	switch kind {
	case "queue", "batch", "children", "steps", "signals":
		t, err := withColumns(sqlq.Jobs(name, "queue"), s.columns)
		if err != nil {
			return nil, err
		}
		queue := engine.NewQueue(db, t)
		if err := checkSettings(queue); err != nil && table != "" {
			return nil, err
		}
		switch batches := batch.New(queue, batch.Options{}); kind {
		case "batch":
			steps = batches.Migrations()
		case "children":
			steps = batch.ChildrenOf(batches).Migrations()
		case "steps":
			steps = engine.StepRowsMigrations(queue)
		case "signals":
			steps = engine.SignalMigrations(queue)
		default:
			steps = queue.Migrations()
		}
	case "outbox":
		steps = backend.outbox(name).Migrations()
	case "inbox":
		steps = inbox.New[any](inboxDB{db: db}, inbox.Options{Consumer: "settle", Schema: schema, Table: table}).Migrations()
	case "schedule":
		steps = backend.scheduler(name).Migrations()
	case storeKind:
		steps = backend.store(name).Migrations()
	case "control":
		steps = control.New(backend, control.Options{Schema: schema, Table: table}).Migrations()
	default:
		return nil, usageErrorf("-tables %s: unknown kind; use %s", item, tableChoices)
	}
	if len(steps) == 0 || table == "" {
		return nil, usageErrorf("-tables %s: invalid table; write TABLE or SCHEMA.TABLE", item)
	}
	return &tableItem{kind: kind, name: name, version: version, steps: steps}, nil
}

// plainVersions holds the highest version that a file named NUMBER_TABLE.up.sql creates, for each kind.
// settle init writes no such files, but a directory of migrations may have them.
var plainVersions = map[string]int{"queue": 6, "outbox": 5, "control": 1}

// stepsFor returns the steps that dir should have. Those up to the version of an existing table do
// nothing; their files only record that.
func (t *tableItem) stepsFor(dir string, baseline bool) sqlq.Migrations {
	// If such a file has created the table, only that file may drop it.
	created := 0
	if hasMigration(dir, t.name+".up.sql") {
		created = plainVersions[t.kind]
	}
	baseline = baseline && t.version == 0 && created == 0
	steps := t.named(t.steps.Baseline(t.baselineVersion(dir, baseline)))
	nothing := []string{"SELECT 1"}
	for i := range steps {
		m := &steps[i]
		if m.Version <= max(t.version, created) {
			m.Down = nothing
		}
		if m.Version <= t.version {
			m.Up = nothing
			m.NoTransaction = false
		}
	}
	return steps
}

// baselineVersion returns the version of the table's baseline, or 0 for none. A directory that has
// steps of the table keeps the baseline that it started with.
func (t *tableItem) baselineVersion(dir string, wanted bool) int {
	has := func(m sqlq.Migration) bool {
		return hasMigration(dir, m.Files(sqlq.Goose)[0].Name) || hasMigration(dir, m.Files(sqlq.GolangMigrate)[0].Name)
	}
	plain := t.named(t.steps)
	for _, step := range t.steps {
		for _, m := range t.named(t.steps.Baseline(step.Version)) {
			isBaseline := !slices.ContainsFunc(plain, func(p sqlq.Migration) bool { return p.Name == m.Name })
			if isBaseline && has(m) {
				return m.Version
			}
		}
	}
	if !wanted || slices.ContainsFunc(plain, has) {
		return 0
	}
	return t.steps[len(t.steps)-1].Version
}

// named returns the steps under the names of their files, which include the schema and the version.
func (t *tableItem) named(steps sqlq.Migrations) sqlq.Migrations {
	schema, _ := splitName(t.name)
	steps = slices.Clone(steps)
	for i, m := range steps {
		steps[i].Name = fmt.Sprintf("%s_v%d", strings.TrimPrefix(schema+"_"+m.Name, "_"), m.Version)
	}
	return steps
}

// hasMigration reports whether dir has a file of this name under any number.
func hasMigration(dir, name string) bool {
	files, _ := os.ReadDir(dir) // writeMigration reports the error
	return slices.ContainsFunc(files, func(f os.DirEntry) bool { return unnumbered(f.Name()) == unnumbered(name) })
}

func unnumbered(file string) string { return migrationNumber.ReplaceAllString(file, "") }

// inboxDB describes a database to an inbox that runs no handler.
type inboxDB struct {
	inbox.DB[any]
	db *engine.Database
}

func (d inboxDB) Database() *engine.Database { return d.db }
