package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq/engine"
)

// schema is `settle init`. The SQL of the queue table and the control table needs no server. That of
// an outbox depends on the existing tables.
func (s *shell) schema(ctx context.Context, cmd *cli.Command) error {
	name, up, down := cmd.String("outbox"), "", ""
	var err error
	switch {
	case name != "" && cmd.Bool("control"):
		return misused("-outbox and -control cannot be combined")
	case name != "":
		up, down, err = s.outboxSchema(ctx, cmd, name)
	case cmd.Bool("control"):
		name = cmd.String("control-table")
		up, down, err = controlSchema(cmd, name)
	default:
		name = cmd.String("table")
		up, down, err = queueSchema(cmd, name)
	}
	switch dir := cmd.String("dir"); {
	case err != nil:
		return err
	case dir != "":
		return s.migration(dir, name, up, down)
	case cmd.Bool("down"):
		up = down
	}
	_, err = fmt.Fprint(s.out, up)
	return err
}

// addresses are what lets a database be opened that nobody connects to, by its kind.
var addresses = map[string]string{kindPostgres: "postgres://localhost/app", kindMySQL: "/app", kindSQLite: os.DevNull}

// dialectOf opens, without connecting, a database of the kind that the argument or else url names.
func dialectOf(cmd *cli.Command, url string) (*engine.Database, func() error, error) {
	if cmd.NArg() > 0 {
		url = cmd.Args().First() + "://"
	}
	kind, _, _ := parseURL(url) // the address is not needed
	if addresses[kind] == "" || cmd.NArg() > 1 {
		return nil, nil, misused("name the database: settle init postgres, mysql or sqlite")
	}
	return database(kind, addresses[kind])
}

func queueSchema(cmd *cli.Command, name string) (up, down string, err error) {
	db, end, err := dialectOf(cmd, cmd.String("url"))
	if err != nil {
		return "", "", err
	}
	t, err := namedTable(name, cmd.StringMap("column"))
	return engine.NewQueue(db, t).Schema(), drop(db, t.Schema, t.Name), errors.Join(err, end())
}

func controlSchema(cmd *cli.Command, name string) (up, down string, err error) {
	db, end, err := dialectOf(cmd, cmp.Or(cmd.String("control-url"), cmd.String("url")))
	if err != nil {
		return "", "", err
	}
	schema, table := splitName(name)
	if up = newControl(cmd, &tables{db: db}).Schema(); up == "" || table == "" {
		err = misused("invalid -control-table; write TABLE or SCHEMA.TABLE")
	}
	return up, drop(db, schema, table), errors.Join(err, end())
}

func (s *shell) outboxSchema(ctx context.Context, cmd *cli.Command, name string) (up, down string, err error) {
	at, err := s.open(cmd)
	if err != nil {
		return "", "", err
	}
	defer at.close()
	t, ok := at.(*tables)
	if !ok || cmd.NArg() > 0 {
		return "", "", misused("-outbox reads the existing tables; set -url to the database (postgres://, mysql:// or sqlite:PATH) and pass no argument")
	}
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	up, err = t.outbox(name).Schema(ctx)
	schema, in := splitName(name)
	return up, drop(t.db, schema, in+"_relay") + drop(t.db, schema, in), err
}

func drop(db *engine.Database, schema, table string) string {
	return fmt.Sprintf("DROP TABLE IF EXISTS %s;\n", engine.QuotedName(db.Dialect, schema, table))
}

// numbered is how migration tools name their files.
var numbered = regexp.MustCompile(`^([0-9]+)_`)

// migration writes the next migration of a folder, numbered as those that are there: counted up, or by the time.
func (s *shell) migration(dir, name, up, down string) error {
	files, err := os.ReadDir(dir)
	if err != nil {
		return misused("%w; -dir must be the migrations directory", err)
	}
	last, width := 0, 6
	for _, f := range files {
		if n := numbered.FindStringSubmatch(f.Name()); n != nil {
			if at, err := strconv.Atoi(n[1]); err == nil && at >= last {
				last, width = at, len(n[1])
			}
		}
	}
	number := fmt.Sprintf("%0*d", width, last+1)
	if stamp := "20060102150405"; width == len(stamp) {
		now := time.Now().UTC().Format(stamp)
		if now < number {
			return misused("the last migration in %s (%d) is dated in the future; write the files yourself with settle init and settle init -down", dir, last)
		}
		number = now
	}
	for _, way := range []struct{ name, text string }{{"up", up}, {"down", down}} {
		path := filepath.Join(dir, fmt.Sprintf("%s_%s.%s.sql", number, name, way.name))
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
		if err != nil {
			return err
		}
		_, err = f.WriteString(way.text)
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
		fmt.Fprintln(s.out, path)
	}
	return nil
}
