package sqlq

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"
)

// Migration is one versioned step of a table's schema.
type Migration struct {
	// Version is the step's number. It is the same for every table of its kind and in every
	// release.
	Version int
	// Name describes the step, such as jobs_created_at.
	Name string
	// Up applies the step, and Down reverts it.
	Up, Down []string
	// Alone reports that the step's single statement cannot run in a transaction.
	Alone bool

	addedAfter *int // see [Migrations.AddedAfter]
}

// Migrations are the steps that build a table's current schema. Each step can be applied while
// services of this release and older ones are running.
type Migrations []Migration

// Tool selects the file format of a migration tool.
type Tool int

// The supported formats. Atlas reads both.
const (
	GolangMigrate Tool = iota // 000001_jobs.up.sql and 000001_jobs.down.sql
	Goose                     // 00001_jobs.sql
)

// File is a migration file.
type File struct{ Name, Text string }

// Files returns the migration's files in the tool's format.
func (m *Migration) Files(t Tool) []File {
	name := plainName(m.Name)
	if t == Goose {
		text := "-- +goose Up\n" + SQL(m.Up) + "\n-- +goose Down\n" + SQL(m.Down)
		if m.Alone {
			text = "-- +goose NO TRANSACTION\n" + text
		}
		return []File{{fmt.Sprintf("%05d_%s.sql", m.Version, name), text}}
	}
	head := ""
	if m.Alone { // golang-migrate has a transaction around several statements alone
		head = "-- atlas:txmode none\n\n"
	}
	return []File{
		{fmt.Sprintf("%06d_%s.up.sql", m.Version, name), head + SQL(m.Up)},
		{fmt.Sprintf("%06d_%s.down.sql", m.Version, name), head + SQL(m.Down)},
	}
}

// FS returns the files of all migrations in one directory, for tools that read an [fs.FS]. Their
// version numbers are independent of your application's, so give the tool a separate version table
// for them. [Combine] lets several tables share one.
func (m Migrations) FS(t Tool) fs.FS {
	var archive bytes.Buffer
	w := zip.NewWriter(&archive) // which the standard library reads as a file system
	for i := range m {
		for _, f := range m[i].Files(t) {
			to, _ := w.CreateHeader(&zip.FileHeader{Name: f.Name}) // a buffer takes all
			_, _ = to.Write([]byte(f.Text))
		}
	}
	_ = w.Close()
	files, _ := zip.NewReader(bytes.NewReader(archive.Bytes()), int64(archive.Len()))
	return files
}

// After returns the migrations that a table at the given version still needs.
func (m Migrations) After(version int) Migrations {
	return slices.DeleteFunc(slices.Clone(m), func(s Migration) bool { return s.Version <= version })
}

// SQL joins statements into a script.
func SQL(statements []string) string {
	if len(statements) == 0 {
		return ""
	}
	return strings.Join(statements, ";\n\n") + ";\n"
}

var unplain = regexp.MustCompile(`[^\pL\pN_-]+`)

// plainName is a name as that of a file.
func plainName(name string) string { return unplain.ReplaceAllString(name, "_") }
