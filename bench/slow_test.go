package main

import (
	"strings"
	"testing"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

func TestPage_ShowsTheSlowDatabase(t *testing.T) {
	dir := t.TempDir()
	var s sheet
	s.keep(settleLibrary, figureFinished, 6.04)
	s.keep(settleLibrary, figureRepeated, 24)
	s.keep(riverLibrary, figureFinished, 9.8)
	s.keep(riverLibrary, figureCancels, 0)
	storePart(t, dir, slowSet, "", figures.Part{Series: s.series})

	rows := "| settle | 6.0 | 24 |  |  |  |\n| River | 9.8 |  |  |  | 0 |"
	if first := strings.Split(readFile(t, dir, "RESULTS.md"), "\n## ")[1]; !strings.Contains(first, rows) {
		t.Errorf("the first section lacks %q:\n%s", rows, first)
	}
}

func TestFinishedBetween_CountsEachJobOnce(t *testing.T) {
	run := func(job, ended int64) jobTimes {
		return jobTimes{enqueued: time.Unix(job, 0), ended: time.Unix(ended, 0)}
	}
	runs := []jobTimes{
		run(1, 15), run(1, 5), // it first finished before the period
		run(2, 12), run(2, 18), run(2, 25),
		run(3, 19),
		run(4, 21),
	}
	finished, repeated := finishedBetween(runs, time.Unix(10, 0), time.Unix(20, 0))
	if finished != 2 || repeated != 2 {
		t.Errorf("got %d finished and %d repeated jobs, want 2 and 2", finished, repeated)
	}
}
