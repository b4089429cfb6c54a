package sqlq

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle/sqlq/internal/schemastep"
)

// Migration is one versioned step of a table's schema.
type Migration struct {
	// Version is the step's number. It is the same for every table of its kind and in every
	// release.
	Version int
	// Name describes the step, such as jobs_created_at.
	Name string
	// Up applies the step, and Down reverts it. They may fail if they are repeated after an
	// interruption; see [Migration.Resumable]. They fail if a different table has the name, so stop
	// at the first error.
	Up, Down []string
	// NoTransaction reports that the single statement of Up cannot run in a transaction.
	NoTransaction bool

	addedAfter *int             // see [Migrations.AddedAfter]
	step       *schemastep.Step // what Up and Down were made from; nil if unknown
	replaced   Migrations       // see [Migrations.Baseline]
	target     any              // see [schemastep.SetTarget]
	targetUp   []string         // the original Up, if step is nil
}

func init() {
	schemastep.Export = func(s schemastep.Step) any { return newMigration(s) }
}

func newMigration(s schemastep.Step) Migration {
	plain := s.Plain()
	return Migration{Version: s.Version, Name: s.Name, Up: plain.Up, Down: plain.Down, NoTransaction: s.NoTransaction, step: &s}
}

// hasOriginalUp reports whether Up is still that of m.step. Callers may edit Up and Down.
func (m *Migration) hasOriginalUp() bool {
	return m.step != nil && slices.Equal(m.Up, m.step.Plain().Up)
}

// hasOriginalDown is like hasOriginalUp, for Down.
func (m *Migration) hasOriginalDown() bool {
	return m.step != nil && slices.Equal(m.Down, m.step.Plain().Down)
}

// Resumable returns statements that have the effect of Up and Down, and that also complete a run which
// was interrupted. It is for a custom migration runner; [Migration.Files] already uses them.
//
// Send the statements one at a time on one connection. Run them in a transaction unless the step is
// NoTransaction. On SQLite, a step that adds or drops a column relies on that transaction, so record the
// step in it. On the other databases, the step marks its columns with a comment, and fails if one of
// them exists without that comment.
func (m *Migration) Resumable() (up, down []string) {
	up = m.Up
	down = m.Down
	if m.hasOriginalUp() {
		up = m.step.Resumable().Up
	}
	if m.hasOriginalDown() {
		down = m.step.Resumable().Down
	}
	return up, down
}

// Migrations are the steps that build a table's current schema. Each step can be applied while
// services of this release and older ones are running. Pass them to the Migrate method of the
// database, or to a migration tool.
// Migrate cannot stop at a chosen version, and rejects steps whose SQL you have edited.
//
// On PostgreSQL and SQLite, a renamed table keeps its index names. CreateTable and Diff then number
// the new table's indexes, as in jobs_claim_2. Schema and Migrations do not read the database, so
// rename the old indexes before you run their SQL.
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

// Files returns the migration's files in the tool's format, with the statements of
// [Migration.Resumable].
//
// golang-migrate sends a file as one query, so the file of a NoTransaction step cannot first drop the invalid
// index that a failed run has left. Revert such a step before you repeat it.
func (m *Migration) Files(t Tool) []File {
	name := plainName(m.Name)
	up, down := m.Resumable()
	if t == Goose {
		text := "-- +goose Up\n" + SQL(up) + "\n-- +goose Down\n" + SQL(down)
		if m.NoTransaction {
			text = "-- +goose NO TRANSACTION\n" + text
		}
		return []File{{fmt.Sprintf("%05d_%s.sql", m.Version, name), text}}
	}
	head := ""
	if m.NoTransaction {
		head = "-- atlas:txmode none\n\n"
		up = m.singleUp()
	}
	return []File{
		{fmt.Sprintf("%06d_%s.up.sql", m.Version, name), head + SQL(up)},
		{fmt.Sprintf("%06d_%s.down.sql", m.Version, name), head + SQL(down)},
	}
}

// singleUp returns the Up of a NoTransaction step as one statement. The resumable build accepts an existing
// index even if it is invalid, so it is used only if a later step checks the index. The Up of a
// conditional step accepts one too, because a valid index may precede that step.
func (m *Migration) singleUp() []string {
	if !m.hasOriginalUp() || !m.step.Verified {
		return m.Up
	}
	up := m.step.Resumable().Up
	return up[len(up)-1:]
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
