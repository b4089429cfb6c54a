package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// listTestBinaries runs go list for the test binaries of the packages, with additional flags.
func listTestBinaries(packages []string, flags ...string) (string, error) {
	cmd := exec.Command("go", slices.Concat([]string{"list", "-test"}, flags, packages)...)
	cmd.Stderr = os.Stderr
	listed, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("go list: %w", err)
	}
	return string(listed), nil
}

// testImports returns the direct and indirect imports of each test binary, by directory.
func testImports(packages []string) (map[string][]string, error) {
	// With -e, a broken package is left for go test to report.
	listed, err := listTestBinaries(packages, "-e", "-f", "{{.ImportPath}}\t{{.Dir}}\t{{join .Deps \" \"}}")
	if err != nil {
		return nil, err
	}
	imports := make(map[string][]string)
	for line := range strings.Lines(listed) {
		if fields := strings.Split(line, "\t"); strings.HasSuffix(fields[0], ".test") {
			imports[fields[1]] = strings.Fields(fields[2])
		}
	}
	return imports, nil
}

// compile fills the build cache with everything that the test binaries need, and links nothing.
// It leaves compilation errors for go test to report.
func compile(packages []string) error {
	_, err := listTestBinaries(packages, "-e", "-export")
	return err
}
