package main

import (
	"strings"
	"testing"

	"github.com/settlemq/settle/internal/testkit/figures"
)

func TestPage_OpensWithTheFleet(t *testing.T) {
	dir := t.TempDir()
	ordinary := sheet{measurement: "ordinary"}
	ordinary.keep(settleLibrary, figureP99, 12)
	storePart(t, dir, "ordinary-postgres-2", "", figures.Part{Series: ordinary.series})
	s := sheet{measurement: "lock"}
	for i, library := range []string{settleLibrary, pollingLibrary, riverLibrary, "River with pools of 16"} {
		s.keep(library, figureFailed, float64(i))
	}
	s.keep(settleLibrary, figureRestarts, 1200)
	storePart(t, dir, "fleet-lock", "", figures.Part{Series: s.series})

	sections := strings.Split(readFile(t, dir, "RESULTS.md"), "\n## ")
	rows := "| lock | Failed application transactions | 0 | 2 | settle without Notify: 1<br>River with pools of 16: 3 |\n" +
		"|  | Failed starts | 1,200 |  |  |"
	if !strings.Contains(sections[1], rows) {
		t.Errorf("the first section lacks %q:\n%s", rows, sections[1])
	}
	if !strings.Contains(sections[2], "| ordinary | settle |") {
		t.Errorf("the second section lacks the ordinary load:\n%s", sections[2])
	}
}
