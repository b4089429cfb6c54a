package docs

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// versions.md lists every published module: those in go.work, except under internal/.
func TestVersions_ListsEveryPublishedModule(t *testing.T) {
	work, err := os.ReadFile("../go.work")
	require.NoError(t, err)
	page, err := os.ReadFile("versions.md")
	require.NoError(t, err)
	modules := regexp.MustCompile(`(?m)^\t\./(.+)$`).FindAllStringSubmatch(string(work), -1)
	require.NotEmpty(t, modules)
	for _, m := range modules {
		if strings.HasPrefix(m[1], "internal/") {
			continue
		}
		assert.Contains(t, string(page), "| `github.com/settlemq/settle/"+m[1]+"` |")
	}
}

func TestExamples_ReadmeHasEveryProgram(t *testing.T) {
	readme := read(t, "../examples/README.md")
	programs := 0
	for _, file := range filesNamed(t, ".go") {
		path := strings.TrimPrefix(filepath.ToSlash(file), "..")
		if strings.HasPrefix(path, "/examples/") && strings.Contains(read(t, file), "\nfunc main() {") {
			programs++
			command := "go run ." + filepath.ToSlash(filepath.Dir(path)) + "`"
			assert.True(t, strings.Contains(readme, command), "examples/README.md lacks `%s", command)
		}
	}
	assert.Positive(t, programs)
}

// The map in CONTRIBUTING.md covers each package, and names none that does not exist.
func TestPackageMap_IsComplete(t *testing.T) {
	page, err := os.ReadFile("../CONTRIBUTING.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(page), "\n## Package map\n")
	table, _, _ = strings.Cut(table, "\n## ")
	var named []string
	for _, cell := range regexp.MustCompile(`(?m)^\|[^|]+\|`).FindAllString(table, -1) {
		for _, name := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cell, -1) {
			assert.DirExists(t, filepath.Join("..", strings.TrimSuffix(name[1], "/...")))
			named = append(named, name[1])
		}
	}
	for _, file := range filesNamed(t, ".go") {
		folder := filepath.ToSlash(filepath.Dir(strings.TrimPrefix(file, "../")))
		covers := func(name string) bool {
			parent, isTree := strings.CutSuffix(name, "...")
			return name == folder || isTree && strings.HasPrefix(folder+"/", parent)
		}
		if !slices.ContainsFunc(named, covers) {
			t.Errorf("the package map lacks %s", folder)
			named = append(named, folder)
		}
	}
}
