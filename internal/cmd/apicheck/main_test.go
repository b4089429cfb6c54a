package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

const library = `package lib

const Limit = 3

type Options struct {
	Workers int
	state   state
}

type state struct{ n int }

type Source interface{ Open() error }

type hidden struct{}

func (hidden) Name() string { return "" }

func New[T any](o Options, v T) *hidden { return nil }

func First(all func(func(int) bool)) int {
	for n := range all {
		return n
	}
	return 0
}
`

func TestRun_FailsOnIncompatibleChangesOnly(t *testing.T) {
	source := t.TempDir()
	snapshot := t.TempDir()
	write := func(name, text string) {
		if err := os.MkdirAll(filepath.Dir(filepath.Join(source, name)), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(source, name), []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	write("go.mod", "module example.com/owner/lib\n\ngo 1.26.0\n")
	write("lib.go", library)
	write("other/other.go", "package other; const Other = 1")
	if err := run(source, snapshot, true); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ old, new, want string }{
		{"Workers int", "Workers int\nLanes int", ""},
		{"hidden", "renamed", ""},
		{"Workers int", "", "Options.Workers: removed"},
		{"n int", "n []int", "old is comparable, new is not"},
		{"Open() error", "Open() error; Close()", "Source.Close: added"},
		{"Name()", "Title()", "Name: removed"},
		{"v T)", "v T, more ...int)", "New: changed"},
		{"Limit = 3", "Limit = 4", "Limit: value changed"},
		{"package lib", "package main\nfunc main() {}", "package removed"},
	} {
		write("lib.go", strings.ReplaceAll(library, c.old, c.new))
		err := run(source, snapshot, false)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q to %q: got %v, want %q", c.old, c.new, err, c.want)
		}
	}

	// A type may move if it leaves an alias. Its definition is still compared.
	write("lib.go", strings.NewReplacer(
		"package lib", `package lib; import "example.com/owner/lib/internal/moved"`,
		"interface{ Open() error }", "= moved.Source",
	).Replace(library))
	for methods, compatible := range map[string]bool{"Open() error": true, "Open() bool": false} {
		write("internal/moved/moved.go", "package moved; type Source interface{"+methods+"}")
		if err := run(source, snapshot, false); (err == nil) != compatible {
			t.Errorf("moved with %s: got %v", methods, err)
		}
	}

	// Types that refer to each other, and generic types, may move to different packages.
	write("lib.go", "package lib; type Step struct{}; type Runner[T any] interface{ Run(Step) T }")
	if err := run(source, snapshot, true); err != nil {
		t.Fatal(err)
	}
	const low = `import "example.com/owner/lib/internal/low";`
	write("lib.go", "package lib;"+low+`import "example.com/owner/lib/internal/moved"; type Step = low.Step; type Runner[T any] = moved.Runner[T]`)
	write("internal/low/low.go", "package low; type Step struct{}")
	for methods, compatible := range map[string]bool{"Run(low.Step) T": true, "Run(*low.Step) T": false} {
		write("internal/moved/moved.go", "package moved;"+low+"type Runner[T any] interface{"+methods+"}")
		if err := run(source, snapshot, false); (err == nil) != compatible {
			t.Errorf("split with %s: got %v", methods, err)
		}
	}

	// An internal type is part of the API only if an alias names it.
	for declaration, compatible := range map[string]bool{"func Use(low.Pass) {}": true, "type Pass = low.Pass": false} {
		write("lib.go", "package lib;"+low+declaration)
		write("internal/moved/moved.go", "package moved")
		write("internal/low/low.go", "package low; type Pass interface{ Release() }")
		if err := run(source, snapshot, true); err != nil {
			t.Fatal(err)
		}
		write("internal/low/low.go", "package low; type Pass interface{ Release(); Holds() }")
		if err := run(source, snapshot, false); (err == nil) != compatible {
			t.Errorf("a new method, with %s: got %v", declaration, err)
		}
	}
}
