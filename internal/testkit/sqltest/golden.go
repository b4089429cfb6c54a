package sqltest

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
)

var update = flag.Bool("update", false, "write the golden files")

// Golden is a table whose SQL is recorded in testdata/NAME.sql. go test -update rewrites the
// files.
type Golden struct {
	Name  string
	Table sqlq.Table
	DDL   string // creates a custom table; if empty, CreateTable creates the table and jobs_dead
	Dead  string // Options.DeadLetter
}

// MinimalTable returns the table in the form f, without the columns that only other forms need and
// without those that later migrations added.
func MinimalTable(t sqlq.Table, f sqlq.Form) sqlq.Table {
	if _, lease := f.(sqlq.Lease); !lease {
		t.LockedUntil = ""
	}
	t.CreatedAt = ""
	t.Unique = ""
	t.ExpiresAt = ""
	t.Snoozes = ""
	return In(t, f)
}

// Options returns the subscription options for the table.
func (g *Golden) Options() settle.Options {
	if g.Dead == "" {
		return settle.Options{}
	}
	return settle.Options{MaxAttempts: 5, DeadLetter: g.Dead}
}

// Create creates the table and its dead-letter table.
func (g *Golden) Create(t testing.TB, db *engine.Database) *engine.Queue {
	t.Helper()
	if g.DDL != "" {
		Exec(t, db, g.DDL)
		return engine.NewQueue(db, g.Table)
	}
	dead := g.Table
	dead.Name = "jobs_dead"
	Create(t, db, dead)
	return Create(t, db, g.Table)
}

// Compare compares all of the queue's statements with the golden file.
func (g *Golden) Compare(t testing.TB, db *engine.Database) {
	t.Helper()
	q := g.Create(t, db)
	text, err := q.SQL(t.Context(), g.Options())
	require.NoError(t, err)
	home, err := db.SchemaOf(t.Context(), db.DB, "", g.Table.Name) // differs between tests
	require.NoError(t, err)
	text = strings.ReplaceAll(text, db.Dialect.Quote(home)+".", "")
	if db.Home != "" {
		text = strings.ReplaceAll(text, db.Dialect.Literal(db.Home), "DATABASE()")
	}
	if g.DDL == "" {
		text = q.Schema() + "\n" + text
	}
	file := filepath.Join("testdata", g.Name+".sql")
	if *update {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(file, []byte(text), 0o644))
	}
	held, err := os.ReadFile(file)
	require.NoError(t, err, "run go test with -update to write it")
	if was, is := firstDifference(string(held), text); was != is {
		assert.Fail(t, "the SQL differs from "+file+"; run go test with -update and review the change", "was: %s\nis:  %s", was, is)
	}
}

// firstDifference returns the first line that is not the same in both texts.
func firstDifference(a, b string) (string, string) {
	was := strings.Split(a, "\n")
	is := strings.Split(b, "\n")
	for i := range max(len(was), len(is)) {
		switch {
		case i >= len(was):
			return "(nothing)", is[i]
		case i >= len(is):
			return was[i], "(nothing)"
		case was[i] != is[i]:
			return was[i], is[i]
		}
	}
	return "", ""
}

// Statement extracts the named statement from the output of Queue.SQL. It also returns the values
// from args in the order of the statement's parameters.
func Statement(t testing.TB, text, name string, args map[string]any) (string, []any) {
	t.Helper()
	_, rest, ok := strings.Cut("\n"+text, "\n-- "+name+" :")
	require.True(t, ok, "no statement %q", name)
	head, rest, _ := strings.Cut(rest, "\n")
	query, _, _ := strings.Cut(rest, ";\n\n")
	var all []any
	for _, p := range strings.Split(head, " :") {
		all = append(all, args[p])
	}
	return query, all
}
