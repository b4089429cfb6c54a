//go:build !basic

package programs

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// build returns the path of a binary with the programs of all backends.
func build(t *testing.T) string {
	return link(t, map[string]string{
		"postgres": databaseProgram(t, "postgres"),
		"mysql":    databaseProgram(t, "mysql"),
		"sqlite":   databaseProgram(t, "sqlite"),
		"rabbit":   brokerProgram(t, "rabbitmq.md", edit{`"amqp://.*?"`, "*address"}),
		"kafka":    brokerProgram(t, "kafka.md", edit{`"localhost:9092"`, "*address"}, edit{`"billing"`, "*queue"}, edit{`broker\.Jobs\(.*?\)`, "withSessionTimeout($0)"}),
		"pulsar":   brokerProgram(t, "pulsar.md", edit{`"pulsar://.*?"`, "*address, Token: *token"}),
	})
}

// link links the programs and testdata/harness.go into one binary, and returns its path.
func link(t *testing.T, programs map[string]string) string {
	files := map[string]string{"harness": read(t, "testdata/harness.go")}
	for name, source := range programs {
		files[name] = register(name, source)
	}
	dir := t.TempDir()
	binary := filepath.Join(dir, "program")
	args := []string{"build", "-ldflags=-w", "-o", binary}
	for name, source := range files {
		path := filepath.Join(dir, name+".go")
		require.NoError(t, os.WriteFile(path, []byte(source), 0o600))
		args = append(args, path)
	}
	out, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return binary
}

// databaseProgram returns the program of sql.md, with the call of Open from the database's own page.
func databaseProgram(t *testing.T, pkg string) string {
	open, _, _ := strings.Cut(firstExample(t, pkg+".md"), "\n")
	return apply(t, firstExample(t, "sql.md"),
		edit{`sqlq/sqlite`, "sqlq/" + pkg},
		edit{`db, err := sqlite\.Open.*`, open},
		edit{`Open\(".*?"`, "Open(*address"},
		edit{`app\.Config\{`, "$0 Table: tableWithLease()"},
		edit{`a\.Queue\("emails", \d+`, "$0, timeout()"},
		edit{`Work\(a\.Router, sendWelcome`, "Handle(a.Router, handle[Email]"},
	)
}

// brokerProgram returns the program of a broker's page.
func brokerProgram(t *testing.T, page string, edits ...edit) string {
	source := apply(t, firstExample(t, page), edits...)
	return apply(t, source, edit{`"orders"`, "*queue"}, edit{`settle\.JSON\(\w+\)`, "settle.JSON(handle[Order]), timeout()"})
}

// edit replaces the only match of a regular expression.
type edit struct{ pattern, replacement string }

func apply(t *testing.T, source string, edits ...edit) string {
	for _, e := range edits {
		pattern := regexp.MustCompile(e.pattern)
		require.Len(t, pattern.FindAllString(source, -1), 1, "matches of %s in:\n%s", pattern, source)
		source = pattern.ReplaceAllString(source, e.replacement)
	}
	return source
}

// register adds name as a suffix to the program's declarations, and passes its main to the harness.
func register(name, source string) string {
	_, source, _ = strings.Cut(source, "package main\n")
	for _, declared := range regexp.MustCompile(`(?m)^(?:func|type|var) (\w+)`).FindAllStringSubmatch(source, -1) {
		source = regexp.MustCompile(`\b`+declared[1]+`\b`).ReplaceAllString(source, "${0}_"+name)
	}
	return fmt.Sprintf("package main\n%s\nfunc init() { programs[%q] = main_%s }\n", source, name, name)
}

func firstExample(t *testing.T, page string) string {
	block := regexp.MustCompile("(?s)```go\n(.*?)```").FindStringSubmatch(read(t, "../../../docs/"+page))
	require.NotNil(t, block, "%s has no Go block", page)
	return block[1]
}

func read(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}
