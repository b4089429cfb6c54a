package main

import (
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

// goList runs go list for the packages, with additional flags. It leaves a broken package for go test
// to report.
func goList(packages []string, flags ...string) (string, error) {
	cmd := exec.Command("go", slices.Concat([]string{"list", "-e"}, flags, packages)...)
	cmd.Stderr = os.Stderr
	listed, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("go list: %w", err)
	}
	return string(listed), nil
}

// basicPackages returns the packages in their order, without those whose test files all have the
// constraint !basic.
func basicPackages(packages []string) ([]string, error) {
	const kept = "{{if or .TestGoFiles .XTestGoFiles (not .IgnoredGoFiles)}}{{.ImportPath}}{{end}}"
	listed, err := goList(packages, "-find", "-tags=basic", "-f", kept)
	return strings.Fields(listed), err
}

// testImports returns the direct and indirect imports of each test binary, by directory.
func testImports(packages []string) (map[string][]string, error) {
	listed, err := goList(packages, "-test", "-f", "{{.ImportPath}}\t{{.Dir}}\t{{join .Deps \" \"}}")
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
func compile(packages []string) error {
	_, err := goList(packages, "-test", "-export")
	return err
}
