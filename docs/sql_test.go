// Package docs checks the manual against the code.
package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/engine"
	"github.com/settlemq/settle/sqlq/mysql"
	"github.com/settlemq/settle/sqlq/postgres"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// The schemas in the manual must match those that CreateTable creates.
func TestSchemas_MatchCreateTable(t *testing.T) {
	table := sqlq.Standard("jobs", "emails")

	pg, err := postgres.Open("postgres://localhost/app", postgres.Options{}) // opening a database does no I/O
	require.NoError(t, err)
	defer pg.Close()
	my, err := mysql.Open("user:password@tcp(localhost)/app", mysql.Options{})
	require.NoError(t, err)
	defer my.Close()
	lite, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	defer lite.Close()
	for name, queue := range map[string]*engine.Queue{"sql.md": pg.Queue(table).Queue, "mysql.md": my.Queue(table).Queue, "sqlite.md": lite.Queue(table).Queue} {
		page, err := os.ReadFile(name)
		require.NoError(t, err)
		if text := plain(string(page)); name == "sql.md" || strings.Contains(text, "CREATE TABLE IF NOT EXISTS") {
			assert.Contains(t, text, plain(queue.Schema()), name)
		}
	}
}

// plain returns sql without comments and empty lines.
func plain(sql string) string {
	sql = regexp.MustCompile(`(?m) +-- .*$`).ReplaceAllString(sql, "")
	return strings.TrimSpace(regexp.MustCompile(`\n+`).ReplaceAllString(sql, "\n"))
}

// firstBlock returns the text of the page's first code block in the given language.
func firstBlock(t *testing.T, page, language string) string {
	for _, block := range fenced.FindAllStringSubmatch(page, -1) {
		if block[1] == language {
			return block[2]
		}
	}
	t.Fatalf("the page has no %s block", language)
	return ""
}
