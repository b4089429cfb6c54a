package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"time"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

// placeholderAddresses holds an address for each kind of database, for opening it without connecting.
var placeholderAddresses = map[string]string{kindPostgres: "postgres://localhost/app", kindMySQL: "/app", kindSQLite: os.DevNull}

// dialectOf opens, without connecting, a database of the kind that the argument or else -url names.
func (s *shell) dialectOf() (*engine.Database, func() error, error) {
	url := s.url
	if len(s.args.values) > 0 {
		url = s.args.values[0] + "://"
	}
	kind, _, _ := parseURL(url) // the address is not needed
	if placeholderAddresses[kind] == "" || len(s.args.values) > 1 {
		return nil, nil, usageErrorf("name the database: settle init postgres, mysql or sqlite")
	}
	return openEngine(kind, placeholderAddresses[kind])
}

// checkSettings returns the reason why a queue's table is invalid, or nil. It does no I/O.
func checkSettings(queue *engine.Queue) error {
	if queue.Schema() != "" {
		return nil
	}
	return queue.CreateTable(context.Background()) // it only returns the reason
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
			return usageErrorf("the last migration in %s (%d) is dated in the future; write them to an empty -dir, and number them yourself", dir, last)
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
