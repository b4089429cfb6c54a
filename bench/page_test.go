package main

import (
	"encoding/xml"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/settlemq/settle/internal/testkit/figures"
)

func storePart(t *testing.T, dir, name, section string, measured figures.Part) {
	t.Helper()
	selected, err := selectParts(name)
	if err != nil {
		t.Fatal(err)
	}
	c := config{out: filepath.Join(dir, "RESULTS.md"), json: filepath.Join(dir, "results.json")}
	if err := c.store(selected[0], section, measured); err != nil {
		t.Fatal(err)
	}
}

func readFile(t *testing.T, dir, name string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// measuredAt returns a part in which settle and one other contestant ran three rounds.
func measuredAt(commit, other string) figures.Part {
	return figures.Part{Conditions: figures.Conditions{Commit: commit}, Comparisons: []figures.Comparison{{Contestants: []figures.Contestant{
		{Name: "settle", PerSecond: []float64{2700, 3300, 3000}},
		{Name: other, PerSecond: []float64{2000, 2000, 2000}},
	}}}}
}

func TestPage_ShowsRatiosAndGaps(t *testing.T) {
	dir := t.TempDir()
	storePart(t, dir, "enqueue-postgres-batch", "", measuredAt("older", "COPY"))
	storePart(t, dir, "consume-postgres-10ms", "", measuredAt("newer", "River"))
	storePart(t, dir, "consume-sqlite", "", measuredAt("newer", "goqite"))

	page := readFile(t, dir, "RESULTS.md")
	for _, want := range []string{
		"| PostgreSQL, 1,000 per call | 3,000 ±10% | **1.50×** COPY, 2,000 |  |",
		"| **0.30×** ideal, 10,000 | **1.50×** River, 2,000 |",
		"Measured at commit newer",
		"Measured at commit older on 0001-01-01, with 3 rounds of 0s: `enqueue-postgres-batch`.",
		"Not measured: `fleet-start`,",
	} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
	var chart struct {
		Text []string `xml:"text"`
	}
	if err := xml.Unmarshal([]byte(readFile(t, dir, chartFile)), &chart); err != nil {
		t.Fatal(err)
	}
	if labels := strings.Join(chart.Text, "\n"); !strings.Contains(labels, "1.50× goqite") {
		t.Errorf("the chart lacks goqite's bar:\n%s", labels)
	}
}

func TestPage_OpensWithTheOrdinaryLoadAndNamesEachMachine(t *testing.T) {
	dir := t.TempDir()
	stored := measuredAt("same", "River")
	stored.CPUs = 2
	storePart(t, dir, "presets-postgres", "", stored)
	s := sheet{measurement: "load"}
	s.keep("settle", figureCPU, 1.26)
	s.keep("settle", figureP99, 1200)
	s.keep("River", figureTrips, 3.4)
	storePart(t, dir, "ordinary-postgres-20", "", figures.Part{Conditions: figures.Conditions{Commit: "same", CPUs: 8}, Series: s.series})

	page := readFile(t, dir, "RESULTS.md")
	rows := "| load | settle |  | 1.3 |  |  |  | 1,200 |\n|  | River |  |  | 3.4 |  |  |  |"
	if first := strings.Split(page, "\n## ")[1]; !strings.Contains(first, rows) {
		t.Errorf("the first section lacks %q:\n%s", rows, first)
	}
	for _, want := range []string{": `ordinary-postgres-20`.\n\n- 8 CPUs", ": `presets-postgres`.\n\n- 2 CPUs"} {
		if !strings.Contains(page, want) {
			t.Errorf("the page lacks %q:\n%s", want, page)
		}
	}
}

func TestPage_ListsEachModuleOnce(t *testing.T) {
	dir := t.TempDir()
	for part, commit := range map[string]string{"presets-postgres": "older", "consume-postgres": "newer"} {
		measured := measuredAt(commit, "River")
		measured.Versions = []string{"example.com/peer v1.2.3"}
		storePart(t, dir, part, "", measured)
	}
	if page := readFile(t, dir, "RESULTS.md"); strings.Count(page, "example.com/peer v1.2.3") != 1 {
		t.Errorf("the page must list the module once:\n%s", page)
	}
}

func TestDetails_RerunReplacesOnlyItsSection(t *testing.T) {
	dir := t.TempDir()
	storePart(t, dir, "once", "## once\n\nfirst", measuredAt("older", "raw"))
	storePart(t, dir, "runtime", "## runtime\n\nuntouched", measuredAt("older", "goqite"))
	storePart(t, dir, "once", "## once\n\nsecond", measuredAt("newer", "raw"))

	want := detailsHead + "## runtime\n\nuntouched\n\n## once\n\nsecond\n"
	if got := readFile(t, dir, detailsFile); got != want {
		t.Errorf("got:\n%s\nwant:\n%s", got, want)
	}
}

func TestPage_ShowsTheOpenTransaction(t *testing.T) {
	dir := t.TempDir()
	rates := slices.Concat(slices.Repeat([]float64{4000}, openWindow), slices.Repeat([]float64{3500}, openFor-openWindow), slices.Repeat([]float64{3000}, openWindow))
	storePart(t, dir, "open-transaction-river", "", figures.Part{Series: []figures.Series{{Measurement: "River", Values: rates}}})

	want := "| River | 4,000 | 3,000 | **0.75×** |"
	if page := readFile(t, dir, "RESULTS.md"); !strings.Contains(page, want) {
		t.Errorf("the page lacks %q:\n%s", want, page)
	}
	var chart struct {
		Line struct {
			Points string `xml:"points,attr"`
		} `xml:"polyline"`
	}
	if err := xml.Unmarshal([]byte(readFile(t, dir, timelineFile)), &chart); err != nil {
		t.Fatal(err)
	}
	if got := len(strings.Fields(chart.Line.Points)); got != len(rates) {
		t.Errorf("the chart has %d points, want %d", got, len(rates))
	}
}

func TestPage_ComparesWorkflows(t *testing.T) {
	dir := t.TempDir()
	var s sheet
	s.keep("one", settleLibrary+figureFlowRate, 0.45, 0.5, 0.55)
	s.keep("one", settleLibrary+figureFlowLog, 1500)
	s.keep("one", dbosLibrary+figureFlowRate, 0.25)
	s.keep("one", dbosLibrary+figureFlowLog, 12.34)
	s.keep("many", settleLibrary+figureFlowRate, 1200)
	s.keep("many", dbosLibrary+figureFlowRate, 0)
	storePart(t, dir, "workflows-1500-steps-of-300-b", "", figures.Part{Series: s.series})

	want := "| one | **2.00×** | 0.5 ±10% | 0.25 | 1,500 | 12.3 |\n| many |  | 1,200 | failed |  |  |"
	if page := readFile(t, dir, "RESULTS.md"); !strings.Contains(page, want) {
		t.Errorf("the page lacks %q:\n%s", want, page)
	}
}
