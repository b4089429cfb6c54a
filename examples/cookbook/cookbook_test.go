package cookbook

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
)

// TestMain runs the programs in a temporary directory, where they create their databases.
func TestMain(m *testing.M) { os.Exit(inFolder(m)) }

// amqpURL returns the URL of the test server.
func amqpURL(t *testing.T) string { return services.URL(t, services.Rabbit) }

var here string

func inFolder(m *testing.M) int {
	folder, err := os.MkdirTemp("", "cookbook")
	if err != nil {
		panic(err)
	}
	defer os.RemoveAll(folder)
	if here, err = os.Getwd(); err != nil {
		panic(err)
	}
	if err := os.Chdir(folder); err != nil {
		panic(err)
	}
	return m.Run()
}

// recipe returns the text of a program.
func recipe(t *testing.T, name string) string {
	program, err := os.ReadFile(filepath.Join(here, name))
	require.NoError(t, err)
	return string(program)
}

// longRecipes define functions for the reader's service in addition to their test.
var longRecipes = map[string]int{"encrypted_test.go": 130, "erase_test.go": 130, "ratelimited_test.go": 90, "removal_test.go": 130}

// docs/cookbook.md must link to every program. Each program must have
// fewer than 40 lines, except for longRecipes.
func TestPage(t *testing.T) {
	page := filepath.Join(here, "../../docs/cookbook.md")
	text, err := os.ReadFile(page)
	require.NoError(t, err)
	there, err := os.ReadDir(here)
	require.NoError(t, err)
	for _, file := range there {
		name := file.Name()
		if name == "cookbook_test.go" {
			continue
		}
		assert.Contains(t, string(text), "(../examples/cookbook/"+name+")")
		assert.Less(t, strings.Count(recipe(t, name), "\n"), max(40, longRecipes[name]), name)
	}
}
