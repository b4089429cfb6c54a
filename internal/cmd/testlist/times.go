package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// writeTimes writes one tab-separated line for each result. Only the seconds of the kind "test" add up:
// those of a parent can include its subtests. The CPU time of a package includes the processes that its
// tests have waited for, but not the servers.
func writeTimes(path string, results []result) error {
	var text strings.Builder
	text.WriteString("kind\tresult\tseconds\tcpu\tpackage\ttest\tskip reason\n")
	for _, r := range results {
		kind := "test"
		var cpu string
		switch {
		case r.name == "":
			kind = "package"
			cpu = fmt.Sprintf("%.2f", r.cpu)
		case r.parent:
			kind = "parent"
		}
		reason := strings.ReplaceAll(r.reason, "\t", " ")
		fmt.Fprintf(&text, "%s\t%s\t%.2f\t%s\t%s\t%s\t%s\n", kind, r.action, r.seconds, cpu, shortName(r.pkg), r.name, reason)
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(text.String()), 0o644)
}
