package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// inRepository commits a small repository in a new working directory.
func inRepository(t *testing.T) {
	t.Chdir(t.TempDir())
	write(t, "internal/kit/kit.go", `package kit
type Line struct{}
func Proxy() Line { return Line{} }
func (Line) Sever() { print("sever") }
func Popular() { print("popular") }`)
	write(t, "internal/used/used.go", `package used
func Do() { print("product") }`)
	write(t, "queue/queue.go", `package queue
import _ "github.com/settlemq/settle/internal/used"`)
	write(t, "queue/queue_test.go", `package queue
import (
	"github.com/settlemq/settle/internal/kit"
	"github.com/settlemq/settle/internal/used"
)
const limit = 1
func open() { print("open", limit) }
func fixture() { open() }
func TestIndirect() { fixture() }
func TestDirect() { open() }
// TestPlain has a comment.
func TestPlain() { print("plain"); used.Do() }
func TestFault() { kit.Proxy().Sever() }`)
	write(t, "other/other_test.go", `package other
func open() {}
func TestSameName() { open(); line.Sever() }`)
	many := "package many\nimport \"github.com/settlemq/settle/internal/kit\"\n"
	for i := range 2 * maxUsers {
		many += fmt.Sprintf("func TestMany%d() { kit.Popular() }\n", i)
	}
	write(t, "many/many_test.go", many)
	for _, command := range []string{"init -q", "add .", "-c user.name=test -c user.email=test@example.com -c commit.gpgsign=false commit -qm base"} {
		_, err := git(strings.Fields(command)...)
		require.NoError(t, err)
	}
}

func write(t *testing.T, path, text string) {
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
}

func replace(t *testing.T, path, old, text string) {
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.Contains(t, string(content), old)
	write(t, path, strings.Replace(string(content), old, text, 1))
}

func selected(t *testing.T) []string {
	var out strings.Builder
	require.NoError(t, run("HEAD", &out))
	return strings.FieldsFunc(out.String(), func(r rune) bool { return r == '\n' })
}

func TestSelection_FollowsAChange(t *testing.T) {
	for name, c := range map[string]struct {
		path, old, text string
		want            []string
	}{
		"test":           {"queue/queue_test.go", `"plain"`, `"changed"`, []string{"./queue TestPlain"}},
		"comment":        {"queue/queue_test.go", "has a comment", "has another", []string{}},
		"helper":         {"queue/queue_test.go", `"open"`, `"changed"`, []string{"./queue TestDirect", "./queue TestIndirect"}},
		"constant":       {"queue/queue_test.go", "limit = 1", "limit = 2", []string{"./queue TestDirect", "./queue TestIndirect"}},
		"helper package": {"internal/kit/kit.go", "return Line{}", "return *new(Line)", []string{"./queue TestFault"}},
		"method":         {"internal/kit/kit.go", `"sever"`, `"changed"`, []string{"./queue TestFault"}},
		"product":        {"internal/used/used.go", `"product"`, `"changed"`, []string{}},
	} {
		t.Run(name, func(t *testing.T) {
			inRepository(t)
			replace(t, c.path, c.old, c.text)
			assert.Equal(t, c.want, selected(t))
		})
	}
}

func TestSelection_HasNewTestsButNoMovedOnes(t *testing.T) {
	inRepository(t)
	require.NoError(t, os.Rename("queue/queue_test.go", "queue/moved_test.go"))
	write(t, "queue/new_test.go", "package queue\nfunc TestMain() {}\nfunc TestNew() {}")
	write(t, "queue/testdata/broken_test.go", "not Go")
	assert.Equal(t, []string{"./queue TestNew"}, selected(t))
}

func TestSelection_SharesItsLimitBetweenHelpers(t *testing.T) {
	inRepository(t)
	replace(t, "internal/kit/kit.go", `"popular"`, `"changed"`)
	replace(t, "queue/queue_test.go", `"open"`, `"changed"`)
	replace(t, "queue/queue_test.go", `"plain"`, `"changed"`)
	tests := selected(t)
	assert.Len(t, tests, 1+maxUsers)
	assert.Subset(t, tests, []string{"./queue TestPlain", "./queue TestDirect", "./queue TestIndirect", "./many TestMany0"})
}
