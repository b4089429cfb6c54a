//go:build !basic

// Package requirements_test checks what the library modules add to an application's build.
package requirements_test

import (
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// testTools are the only modules that a library module may require just for its tests.
var testTools = []string{
	"github.com/stretchr/testify",
	"go.opentelemetry.io/otel/sdk", // released together with the API that settleotel needs
	"go.opentelemetry.io/otel/sdk/metric",
	"go.uber.org/goleak",
	"go.yaml.in/yaml/v3", // for testify
	"pgregory.net/rapid",
}

// A go.mod file does not mark the requirements of tests, so they raise an application's versions too.
func TestLibraryModules_TestsAddNoRequirements(t *testing.T) {
	inherited := productModules(t, ".") // every module requires the root module
	for _, dir := range []string{".", "kafka", "pulsar", "settleotel", "settlewatermill"} {
		allowed := slices.Concat(testTools, inherited, productModules(t, dir))
		for _, module := range importedModules(t, dir, "-test", "./...") {
			if !slices.Contains(allowed, module) {
				t.Errorf("%s/go.mod requires %s only for tests; move those tests to internal/e2e", dir, module)
			}
		}
	}
}

// productModules returns the modules that the public packages of the module in dir import.
func productModules(t *testing.T, dir string) []string {
	public := slices.DeleteFunc(goList(t, dir, "-find", "./..."), func(path string) bool {
		return strings.Contains(path, "/internal/")
	})
	return importedModules(t, dir, public...)
}

func importedModules(t *testing.T, dir string, args ...string) []string {
	flags := []string{"-deps", "-f", "{{with .Module}}{{.Path}}{{end}}"}
	modules := goList(t, dir, slices.Concat(flags, args)...)
	slices.Sort(modules)
	return slices.Compact(modules)
}

func goList(t *testing.T, dir string, args ...string) []string {
	cmd := exec.CommandContext(t.Context(), "go", append([]string{"list"}, args...)...)
	cmd.Dir = filepath.Join("../../..", dir)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	require.NoError(t, err)
	require.NotEmpty(t, out)
	return strings.Fields(string(out))
}
