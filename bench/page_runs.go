package main

import (
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// pageRun lists the parts that were measured on the same day, commit and machine, with the same rounds.
type pageRun struct {
	figures.Conditions
	Rounds int           // of its comparisons; zero if it has none
	Round  time.Duration // the target length of a round
	Parts  []string
}

// addToRun records where the figures of a part came from.
func (p *page) addToRun(name string, measured figures.Part) {
	own := &pageRun{Conditions: measured.Conditions, Round: time.Duration(measured.RoundSeconds*1000+0.5) * time.Millisecond}
	if len(measured.Comparisons) > 0 {
		own.Rounds = len(measured.Comparisons[0].Contestants[0].PerSecond)
	}
	i := slices.IndexFunc(p.Runs, own.matches)
	if i < 0 {
		i = len(p.Runs)
		p.Runs = append(p.Runs, own)
	}
	r := p.Runs[i]
	r.Rounds = max(r.Rounds, own.Rounds)
	r.Parts = append(r.Parts, "`"+name+"`")
	p.Servers = union(p.Servers, strings.Split(measured.Server, "; "))
	p.Versions = union(p.Versions, measured.Versions)
}

// union returns the distinct texts of two lists in order, without the empty one.
func union(a, b []string) []string {
	all := slices.DeleteFunc(slices.Concat(a, b), func(text string) bool { return text == "" })
	slices.Sort(all)
	return slices.Compact(all)
}

// Date returns the day of the run.
func (r *pageRun) Date() string { return r.Measured.Format(time.DateOnly) }

func (r *pageRun) matches(other *pageRun) bool {
	build := r.Commit == other.Commit && r.Go == other.Go
	machine := r.Platform == other.Platform && r.CPU == other.CPU && r.CPUs == other.CPUs && r.Memory == other.Memory
	rounds := r.Rounds == other.Rounds || r.Rounds == 0 || other.Rounds == 0
	return build && machine && rounds && r.Round == other.Round && r.Date() == other.Date()
}
