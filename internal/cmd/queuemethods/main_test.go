package main

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"
)

func TestGeneratedFiles_AreCurrent(t *testing.T) {
	const root = "../../.."
	paths, err := filepath.Glob(filepath.Join(root, "sqlq", "*", output))
	if err != nil || len(paths) < 3 {
		t.Fatalf("found %v (%v), want one file per database", paths, err)
	}
	for _, path := range paths {
		want, err := generate(root, filepath.Base(filepath.Dir(path)))
		if err != nil {
			t.Fatal(err)
		}
		got, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(got, want) {
			t.Errorf("%s is stale; run go generate ./sqlq/...", path)
		}
	}
}
