package sqlite

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq"
)

func TestOpen_RejectsParametersUnlessTheFileExists(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	path := filepath.Join(dir, "app.db?_journal_mode=WAL")
	_, err := Open(path, Options{})
	var config *settle.ConfigError
	require.ErrorAs(t, err, &config)
	assert.Contains(t, config.Fix, "pass only the file path")
	files, err := os.ReadDir(dir)
	require.NoError(t, err)
	assert.Empty(t, files)

	require.NoError(t, os.WriteFile(path, nil, 0o600))
	sqltest.Publish(t, newQueue(t, openPath(t, path, Options{}), sqlq.Standard("jobs", "main")), "a")
}

func TestOpen_NeverLeaksThePassword(t *testing.T) {
	t.Parallel()
	sqltest.Passwords(t, func(t *rapid.T, password string) {
		for _, form := range []string{
			"app.db?_auth&_auth_pass=PW", "app.db?_pragma=key(PW)", "file:app.db?_key=PW", ":memory:?_key=PW", "sqlite:app.db?key=PW",
			"sqlite://app:PW@/app.db", "postgres://app:PW@db.test/app", "app:PW@tcp(db.test)/app", "host=db.test password=PW",
			"Data Source=app.db;Password=PW",
		} {
			path := strings.Replace(form, "PW", password, 1)
			_, err := Open(path, Options{})
			require.Error(t, err, path)
			sqltest.NoSecret(t, path, err)
		}
	})
}
