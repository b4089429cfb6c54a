package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"os"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// appTableKinds are the tables that package app uses.
const appTableKinds = "queue,batch,schedule,control,steps"

// migrationRun is one call of Migrate.
type migrationRun struct {
	db     *engine.Database
	tables []*tableItem
}

// migrate is `settle migrate`. It has no timeout, because an index build can take long.
func (s *shell) migrate(ctx context.Context, cmd *cli.Command) error {
	tables := cmd.String("tables")
	if len(s.args.values) > 0 {
		return usageErrorf("settle migrate takes no arguments; name the database with -url, and the tables with -tables")
	}
	if err := misplacedURL(tables); err != nil {
		return err
	}
	var runs []*migrationRun
	byURL := map[string]*migrationRun{}
	for _, item := range tableItems(tables) {
		if strings.Contains(item, "@") {
			return usageErrorf("-tables %s: remove the version; settle migrate reads the table's schema", item)
		}
		url := s.url
		if kind, _, _ := strings.Cut(item, "="); kind == "control" {
			url = cmp.Or(s.controlURL, url)
		}
		run := byURL[url]
		if run == nil {
			db, end, err := openForMigration(url)
			if err != nil {
				return err
			}
			defer end()
			db.Logger = slog.New(slog.NewTextHandler(s.errs, nil))
			run = &migrationRun{db: db}
			byURL[url] = run
			runs = append(runs, run)
		}
		table, err := s.parseTableItem(run.db, item)
		if err != nil {
			return err
		}
		run.tables = append(run.tables, table)
	}
	for _, run := range runs {
		s.warnOfSplitSchema(run.tables)
		var sets []sqlq.Migrations
		for _, table := range run.tables {
			sets = append(sets, table.steps)
		}
		if err := run.db.Migrate(ctx, sets...); err != nil {
			return err
		}
	}
	s.note("the tables are up to date")
	return nil
}

// openForMigration opens the database at url. Unlike other commands, it accepts a new SQLite file.
func openForMigration(url string) (*engine.Database, func() error, error) {
	kind, address, err := parseURL(url)
	if err != nil {
		return nil, nil, err
	}
	if _, isBroker := brokerOf(kind); isBroker {
		return nil, nil, usageErrorf("a broker has no tables; set -url to a database, or pass -tables control with -control-url")
	}
	if kind != kindSQLite || hasSQLiteParameters(address) {
		return openEngine(kind, address)
	}
	if _, err := os.Stat(address); !errors.Is(err, fs.ErrNotExist) {
		return openSQLiteWith(address, "temp_store(FILE)") // an index build sorts the whole table
	}
	db, err := sqlite.Open(address, sqlite.Options{})
	if err != nil {
		return nil, nil, err
	}
	return db.Database(), db.Close, nil
}
