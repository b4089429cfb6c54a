package docs

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
)

// opens has the call by which the tutorial's db.go opens each database server.
var opens = map[string]string{sqltest.Postgres: "postgres.Open(", sqltest.MySQL: "mysql.Open("}

// The test follows each page as a reader does. A Go file is saved under the name in its first
// line. A text block is the output of the files saved so far, in any order of lines. If a later
// file is followed only by the command that runs the program, the output must stay the same.
func TestPrograms_BuildAndPrintTheirOutput(t *testing.T) {
	for _, page := range []string{"../README.md", "tutorial.md"} {
		t.Run(filepath.Base(page), func(t *testing.T) {
			if page == "tutorial.md" {
				services.Extended(t)
			}
			t.Parallel()
			dir := t.TempDir()
			built := false
			var output []string
			run := func() {
				build(t, dir)
				built = true
				t.Run("output", func(t *testing.T) { expectOutput(t, dir, output) })
			}
			for _, block := range fenced.FindAllStringSubmatch(read(t, page), -1) {
				language := block[1]
				text := block[2]
				switch language {
				case "go":
					if !wholeProgram.MatchString(text) {
						continue // TestFragments_Compile checks it
					}
					first, _, _ := strings.Cut(text, "\n")
					require.Regexp(t, `^// \w+\.go$`, first, "a Go block starts with its file name")
					require.NoError(t, os.WriteFile(filepath.Join(dir, first[3:]), []byte(text), 0o600))
					built = false
				case "text":
					output = strings.Split(strings.TrimSpace(text), "\n")
					run()
				case "sh":
					if !built && output != nil && strings.Contains(text, "go run .") {
						run()
					}
				}
			}
			assert.True(t, built, "the last Go block is followed by its output")
		})
	}
}

func build(t *testing.T, dir string) {
	files, err := filepath.Glob(filepath.Join(dir, "*.go"))
	require.NoError(t, err)
	args := append([]string{"build", "-ldflags=-w", "-o", filepath.Join(dir, "program")}, files...)
	out, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
}

// expectOutput runs the program until it has printed as many lines as want, and interrupts it.
func expectOutput(t *testing.T, dir string, want []string) {
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(time.Minute))
	defer cancel()
	var log strings.Builder
	program := exec.CommandContext(ctx, filepath.Join(dir, "program"))
	program.Dir = dir
	program.Stderr = &log
	if source, err := os.ReadFile(filepath.Join(dir, "db.go")); err == nil {
		for kind, call := range opens {
			if strings.Contains(string(source), call) {
				program.Env = append(os.Environ(), "DATABASE_URL="+sqltest.NewDatabase(t, kind))
			}
		}
	}
	stdout, err := program.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, program.Start())
	var got []string
	for lines := bufio.NewScanner(stdout); lines.Scan(); {
		if got = append(got, lines.Text()); len(got) == len(want) {
			assert.NoError(t, program.Process.Signal(os.Interrupt))
		}
	}
	assert.NoError(t, program.Wait(), &log)
	assert.ElementsMatch(t, want, got, &log)
}
