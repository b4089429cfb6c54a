package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// initOptions are the flags of `settle init`.
type initOptions struct {
	tables, tool, outbox, dir string
	control, baseline, down   bool
}

// schema is `settle init`. The SQL of the queue table and the control table needs no server. That of
// an outbox depends on the existing tables.
func (s *shell) schema(ctx context.Context, cmd *cli.Command) error {
	o := initOptions{
		tables: cmd.String("tables"), tool: cmd.String("tool"), outbox: cmd.String("outbox"), dir: cmd.String("dir"),
		control: cmd.Bool("control"), baseline: cmd.Bool("baseline"), down: cmd.Bool("down"),
	}
	name := o.outbox
	up := ""
	down := ""
	var err error
	switch {
	case cmd.IsSet("tables"):
		return s.schemaSet(o)
	case cmd.IsSet("tool"):
		return usageErrorf("-tool needs -tables, such as -tables all")
	case o.baseline:
		return usageErrorf("-baseline needs -tables, such as -tables all")
	case name != "" && o.control:
		return usageErrorf("-outbox and -control cannot be combined")
	case name != "":
		name = s.scope.qualify(name)
		up, down, err = s.outboxSchema(ctx, name, o.dir)
	case o.control:
		name = s.controlTable()
		up, down, err = s.controlSchema(name)
	default:
		name = s.queueTable()
		if up, down, err = s.queueSchema(name); err == nil && !o.down {
			defer s.note("note: this is a sqlq.Standard table; for sqlq.Jobs use -tables queue, or -tables all for all of settle's tables")
		}
	}
	switch dir := o.dir; {
	case err != nil:
		return err
	case dir != "":
		if o.outbox == "" && createsTable(dir, name) { // only the earlier file may drop it
			down = noStatement
		}
		return s.writeMigration(dir, []sqlq.File{{Name: "0_" + name + ".up.sql", Text: up}, {Name: "0_" + name + ".down.sql", Text: down}})
	case o.down:
		up = down
	}
	_, err = fmt.Fprint(s.out, up)
	return err
}

// placeholderAddresses holds an address for each kind of database, for opening it without connecting.
var placeholderAddresses = map[string]string{kindPostgres: "postgres://localhost/app", kindMySQL: "/app", kindSQLite: os.DevNull}

// dialectOf opens, without connecting, a database of the kind that the argument or else url names.
func (s *shell) dialectOf(url string) (*engine.Database, func() error, error) {
	if len(s.args.values) > 0 {
		url = s.args.values[0] + "://"
	}
	kind, _, _ := parseURL(url) // the address is not needed
	if placeholderAddresses[kind] == "" || len(s.args.values) > 1 {
		return nil, nil, usageErrorf("name the database: settle init postgres, mysql or sqlite")
	}
	return openEngine(kind, placeholderAddresses[kind])
}

func (s *shell) queueSchema(name string) (up, down string, err error) {
	db, end, err := s.dialectOf(s.url)
	if err != nil {
		return "", "", err
	}
	t, err := namedTable(name, s.columns)
	queue := engine.NewQueue(db, t)
	if err = cmp.Or(err, checkSettings(queue)); err == nil {
		first := queue.Migrations()[0]
		up, err = withGuard(db.Dialect, queue.Schema(), t.Schema, first)
		down = dropTableSQL(first)
	}
	return up, down, errors.Join(err, end())
}

// checkSettings returns the reason why a queue's table is invalid, or nil. It does no I/O.
func checkSettings(queue *engine.Queue) error {
	if queue.Schema() != "" {
		return nil
	}
	return queue.CreateTable(context.Background()) // it only returns the reason
}

func (s *shell) controlSchema(name string) (up, down string, err error) {
	db, end, err := s.dialectOf(cmp.Or(s.controlURL, s.url))
	if err != nil {
		return "", "", err
	}
	_, table := splitName(name)
	steps := s.newControl(&sqlBackend{db: db}).Migrations()
	if steps == nil || table == "" {
		return "", "", errors.Join(usageErrorf("invalid -control-table; write TABLE or SCHEMA.TABLE"), end())
	}
	return sqlq.SQL(steps[0].Up), dropTableSQL(steps[0]), end()
}

func (s *shell) outboxSchema(ctx context.Context, name, dir string) (up, down string, err error) {
	srv, err := s.open()
	if err != nil {
		return "", "", err
	}
	defer srv.close()
	t, ok := srv.(*sqlBackend)
	if !ok || len(s.args.values) > 0 {
		return "", "", usageErrorf("-outbox reads the existing tables; set -url to the database (postgres://, mysql:// or sqlite:PATH) and pass no argument")
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if up, err = t.outbox(name).Schema(ctx); err != nil {
		return "", "", err
	}
	schema, _ := splitName(name)
	creations := slices.DeleteFunc(t.outbox(name).Migrations(), func(m sqlq.Migration) bool {
		return !strings.HasPrefix(m.Up[0], "CREATE TABLE") // each of those is named after its table
	})
	for _, creation := range slices.Backward(creations) {
		columns, err := t.db.Dialect.Found(ctx, t.db.DB, schema, creation.Name)
		if err != nil {
			return "", "", err
		}
		switch guarded, err := withGuard(t.db.Dialect, up, schema, creation); {
		case err == nil:
			up = guarded
		case len(columns) == 0: // the script leaves out only a table that exists
			return "", "", err
		}
		if len(columns) == 0 || dir == "" { // a down file drops only what its up file creates
			down += dropTableSQL(creation)
		}
	}
	return up, cmp.Or(down, noStatement), nil
}

// creationMarker is a dialect that can mark the table of a CREATE TABLE statement, which it returns first.
type creationMarker interface {
	CreateGuarded(t *engine.Table, create string, columns []string, message string) []string
}

// withGuard makes a script fail if a different table has the name of the table that a step creates.
// The step's second statement checks that, and goes after the script's CREATE TABLE. It is an error if the
// script has none. That CREATE TABLE also gets the mark without which the step's Down keeps the table.
func withGuard(d engine.Dialect, script, schema string, creation sqlq.Migration) (string, error) {
	head, _, _ := strings.Cut(creation.Up[0], "\n")
	statements := strings.Split(strings.TrimSuffix(script, ";\n"), ";\n\n")
	at := slices.IndexFunc(statements, func(statement string) bool { return strings.HasPrefix(statement, head) })
	if at < 0 {
		return "", fmt.Errorf("cannot add the check for a name collision: no statement starts with %q; create the table with settle migrate instead", head)
	}
	if d, ok := d.(creationMarker); ok {
		table := engine.Table{Table: sqlq.Table{Schema: schema, Name: creation.Name}}
		statements[at] = d.CreateGuarded(&table, statements[at], nil, "")[0]
	}
	return sqlq.SQL(slices.Insert(statements, at+1, creation.Up[1])), nil
}

// dropTableSQL returns the SQL that reverts the creation of a table. It is one line, because the sqlite3
// shell continues with the next line after an error.
func dropTableSQL(creation sqlq.Migration) string {
	return strings.Join(creation.Down, "; ") + ";\n"
}

// noStatement is a migration file without effect. Tools reject an empty file.
const noStatement = "SELECT 1;\n"

// createsTable reports whether settle init has written a file to dir that creates the table.
func createsTable(dir, name string) bool {
	inSet := regexp.QuoteMeta(strings.Replace(name, ".", "_", 1))
	creation := regexp.MustCompile(`^[0-9]+_` + inSet + `_(v1|baseline_v[0-9]+)(\.up)?\.sql$`)
	files, _ := os.ReadDir(dir) // writeMigration reports the error
	return hasMigration(dir, name+".up.sql") || slices.ContainsFunc(files, func(f os.DirEntry) bool { return creation.MatchString(f.Name()) })
}

// migrationNumber matches the number at the start of a migration's file name.
var migrationNumber = regexp.MustCompile(`^([0-9]+)_`)

// writeMigration writes the files of one migration to dir, under the next number. It follows the
// numbering of the existing files, which is either sequential or a timestamp.
func (s *shell) writeMigration(dir string, migration []sqlq.File) error {
	files, err := os.ReadDir(dir)
	if err != nil {
		return usageErrorf("%w; -dir must be the migrations directory", err)
	}
	last := 0
	width := 6
	for _, f := range files {
		if n := migrationNumber.FindStringSubmatch(f.Name()); n != nil {
			if at, err := strconv.Atoi(n[1]); err == nil && at >= last {
				last = at
				width = len(n[1])
			}
		}
	}
	number := fmt.Sprintf("%0*d", width, last+1)
	if stamp := "20060102150405"; width == len(stamp) {
		now := time.Now().UTC()
		if now.Add(time.Hour).Format(stamp) < number { // the steps of a set run slightly ahead
			return usageErrorf("the last migration in %s (%d) is dated in the future; write the files yourself with settle init and settle init -down", dir, last)
		}
		number = max(number, now.Format(stamp))
	}
	for _, file := range migration {
		path := filepath.Join(dir, number+"_"+unnumbered(file.Name))
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
		if err != nil {
			return err
		}
		_, err = f.WriteString(file.Text)
		if err = errors.Join(err, f.Close()); err != nil {
			return err
		}
		fmt.Fprintln(s.out, path)
	}
	return nil
}
