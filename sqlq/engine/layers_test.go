package engine_test

import (
	"go/build"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const module = "github.com/settlemq/settle"

// imports returns the imports of a package below sqlq, without the standard library.
func imports(t *testing.T, dir string) []string {
	t.Helper()
	pkg, err := build.ImportDir("../"+dir, 0)
	require.NoError(t, err)
	require.NotEmpty(t, pkg.GoFiles)
	return slices.DeleteFunc(pkg.Imports, func(path string) bool {
		first, _, _ := strings.Cut(path, "/")
		return !strings.Contains(first, ".")
	})
}

// helpers are the packages in sqlq/internal that belong to no layer. Every package below sqlq may import them.
var helpers = []string{"admission", "connlimit", "gather", "keylookup", "purgepass", "replay", "schemastep"}

// isHelper reports whether path is one of the helpers, or a package in the root's internal directory.
func isHelper(path string) bool {
	return strings.HasPrefix(path, module+"/internal/") || slices.Contains(helpers, strings.TrimPrefix(path, module+"/sqlq/internal/"))
}

func TestLayers_AreNotImportedByHelpers(t *testing.T) {
	for _, name := range helpers {
		for _, path := range imports(t, "internal/"+name) {
			assert.True(t, isHelper(path), "sqlq/internal/%s imports %s", name, path)
		}
	}
}

func TestLayers_ImportOnlyLowerLayers(t *testing.T) {
	const driver, schema, consume = "/sqlq/internal/driver", "/sqlq/internal/schema", "/sqlq/internal/consume"
	const admin, pick = "/sqlq/internal/admin", "/sqlq/internal/pick"
	const dberr, database = "/sqlq/internal/dberr", "/sqlq/internal/database"
	const inflight, migrate = "/sqlq/internal/inflight", "/sqlq/internal/migrate"
	const insert, table, steprows = "/sqlq/internal/insert", "/sqlq/internal/table", "/sqlq/internal/steprows"
	for dir, allowed := range map[string][]string{ // "" is the root package
		"internal/driver":   {},
		"internal/schema":   {"", "/sqlq", driver},
		"internal/dberr":    {"", driver, schema},
		"internal/inflight": {schema},
		"internal/insert":   {schema},
		"internal/pick":     {"", schema},
		"internal/migrate":  {"", "/sqlq", driver, schema, dberr},
		"internal/database": {"", "/sqlq", driver, schema, dberr, insert, migrate},
		"internal/consume":  {"", "/sqlq", driver, schema, dberr, database, inflight, pick, steprows},
		"internal/table":    {"", "/sqlq", driver, schema, migrate, database},
		"internal/steprows": {"", "/sqlq", driver, schema, database, table},
		"internal/admin":    {"", "/sqlq", "/deadletter", driver, schema, database, consume, steprows},
		"engine":            {"", "/sqlq", "/deadletter", driver, schema, insert, migrate, database, consume, admin, steprows},
	} {
		for _, path := range imports(t, dir) {
			if !isHelper(path) {
				assert.Contains(t, allowed, strings.TrimPrefix(path, module), "sqlq/%s imports %s", dir, path)
			}
		}
	}
}

func TestLayers_KeepTheConsumerOutOfOtherUsersOfTheDatabase(t *testing.T) {
	for _, dir := range []string{"outbox", "control", "batch"} {
		assert.NotContains(t, imports(t, dir), module+"/sqlq/internal/consume", "sqlq/%s must use sqlq/internal/database", dir)
	}
}

// A program that uses only a broker must not compile the SQL engine.
func TestLayers_KeepSQLOutOfTheBrokers(t *testing.T) {
	seen := make(map[string]bool)
	var walk func(dir, via string)
	walk = func(dir, via string) {
		require.False(t, strings.HasPrefix(dir, "/sqlq"), "%s imports %s", via, dir)
		if seen[dir] {
			return
		}
		seen[dir] = true
		for _, path := range imports(t, ".."+dir) {
			if own, ok := strings.CutPrefix(path, module); ok {
				walk(own, dir)
			}
		}
	}
	for _, broker := range []string{"/rabbit", "/kafka", "/pulsar"} {
		walk(broker, "")
	}
	assert.Contains(t, seen, "/internal/backend")
}
