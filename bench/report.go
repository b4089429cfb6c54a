package main

import (
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/figures"
)

// report writes what one comparison measured, as Markdown that also reads well
// in a terminal.
func (c *comparison) report(w io.Writer, samples map[string][]sample, rounds, scale int) {
	fmt.Fprintf(w, "### %s: %s\n\n%s\n\n", c.part, c.name, c.work)
	fmt.Fprintf(w, "%d messages a run, %d rounds, contestants alternating, medians (lowest to highest); ratios are against the median of both rows of the base.\n\n", max(1, c.messages/scale), rounds)
	speed := func(s sample) float64 { return s.perSecond }
	cpuOf := func(s sample) float64 { return float64(s.cpu) }
	base, _, _ := of(against(samples, c.base), speed)

	rows := [][]string{{"contestant", "messages/s", "ratio", "CPU/message", "allocations", "bytes", "peak heap", "notes"}}
	for _, name := range c.names() {
		s := samples[name]
		median, low, high := of(s, speed)
		cpu, _, _ := of(s, cpuOf)
		allocs, _, _ := of(s, func(s sample) float64 { return s.allocs })
		bytes, _, _ := of(s, func(s sample) float64 { return s.bytes })
		peak, _, _ := of(s, func(s sample) float64 { return float64(s.peak) })
		rows = append(rows, []string{
			name,
			fmt.Sprintf("%.0f (%.0f–%.0f)", median, low, high),
			fmt.Sprintf("%.2f", median/base),
			time.Duration(cpu).Round(100 * time.Nanosecond).String(),
			fmt.Sprintf("%.1f", allocs),
			fmt.Sprintf("%.0f", bytes),
			fmt.Sprintf("%.1f MB", peak/(1<<20)),
			noteText(s),
		})
	}
	table(w, rows)
	missed := false
	for _, b := range c.bars {
		if len(samples[b.contestant]) == 0 || len(samples[b.against]) == 0 {
			continue
		}
		ours, _, _ := of(samples[b.contestant], speed)
		theirs, _, _ := of(against(samples, b.against), speed)
		ratio, word := ours/theirs, "must be"
		if b.aim {
			word = "aim"
		}
		missed = missed || ratio < b.ratio
		fmt.Fprintf(w, "- %s over %s: %.2f (%s %.2f): %s\n", b.contestant, b.against, ratio, word, b.ratio, verdict(ratio >= b.ratio))
	}
	for _, b := range c.cpuBars {
		if len(samples[b.contestant]) == 0 || len(samples[b.against]) == 0 {
			continue
		}
		ours, _, _ := of(samples[b.contestant], cpuOf)
		theirs, _, _ := of(against(samples, b.against), cpuOf)
		missed = missed || ours/theirs > b.ratio
		fmt.Fprintf(w, "- CPU of %s over %s: %.2f (must be %.2f at most): %s\n", b.contestant, b.against, ours/theirs, b.ratio, verdict(ours/theirs <= b.ratio))
	}
	if missed && c.missed != "" {
		fmt.Fprintf(w, "\nWhat a profile says of that: %s\n", c.missed)
	}
	fmt.Fprintln(w)
	for _, one := range c.contestants {
		fmt.Fprintf(w, "- **%s**", one.name)
		if one.settings != "" {
			fmt.Fprintf(w, " (%s)", one.settings)
		}
		fmt.Fprintf(w, " reports done when %s.\n", one.done)
	}
	fmt.Fprintln(w)
}

// names are the contestants in the order of the report, the second row of the base among them.
func (c *comparison) names() (all []string) {
	for _, one := range c.contestants {
		all = append(all, one.name)
		if one.name == c.base {
			all = append(all, one.name+again)
		}
	}
	return all
}

// noteText is the median of each note.
func noteText(samples []sample) string {
	keys := make(map[string]bool)
	for _, s := range samples {
		for k := range s.notes {
			keys[k] = true
		}
	}
	var parts []string
	for _, k := range slices.Sorted(maps.Keys(keys)) {
		v, _, _ := of(samples, func(s sample) float64 { return s.notes[k] })
		parts = append(parts, fmt.Sprintf("%s %.2f", k, v))
	}
	return strings.Join(parts, ", ")
}

// table writes rows as a Markdown table with aligned columns.
func table(w io.Writer, rows [][]string) {
	widths := make([]int, len(rows[0]))
	for _, r := range rows {
		for i, cell := range r {
			widths[i] = max(widths[i], len([]rune(cell)))
		}
	}
	line := func(cells []string) {
		for i, cell := range cells {
			fmt.Fprintf(w, "| %s%s ", cell, strings.Repeat(" ", widths[i]-len([]rune(cell))))
		}
		fmt.Fprintln(w, "|")
	}
	line(rows[0])
	for _, width := range widths {
		fmt.Fprintf(w, "|%s", strings.Repeat("-", width+2))
	}
	fmt.Fprintln(w, "|")
	for _, r := range rows[1:] {
		line(r)
	}
	fmt.Fprintln(w)
}

// conditions are what is measured on from now on.
func conditions(about string) figures.Conditions {
	c := figures.Conditions{
		Measured: time.Now().UTC().Truncate(time.Second), Command: strings.Join(append([]string{"go run ."}, os.Args[1:]...), " "),
		Platform: runtime.GOOS + "/" + runtime.GOARCH, CPUs: runtime.NumCPU(), CPU: cpuName(), Go: runtime.Version(), Server: about,
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, d := range info.Deps {
			if peers[d.Path] {
				c.Versions = append(c.Versions, d.Path+" "+d.Version)
			}
		}
	}
	if commit, err := exec.Command("git", "describe", "--always").Output(); err == nil {
		c.Commit = strings.TrimSpace(string(commit))
		// What an earlier part has written to the report is no change to what is measured.
		if exec.Command("git", "diff", "--quiet", "HEAD", "--", ":/", ":!RESULTS.md", ":!results.json").Run() != nil {
			c.Commit += "-dirty"
		}
	}
	return c
}

// reportConditions says what the figures of a part were measured on, and by which command.
func reportConditions(w io.Writer, c *figures.Conditions) {
	fmt.Fprintf(w, "Measured on %s, %s, %d CPUs (%s), %s, by `%s` in bench/.\n\n", c.Measured.Format(time.DateOnly), c.Platform, c.CPUs, c.CPU, c.Go, c.Command)
	for _, more := range [][2]string{{"Server: ", c.Server}, {"Versions: ", strings.Join(c.Versions, ", ")}, {"Commit ", c.Commit}} {
		if more[1] != "" {
			fmt.Fprintf(w, "%s%s.\n\n", more[0], more[1])
		}
	}
}

// peers are the modules whose versions a reader of the figures wants.
var peers = map[string]bool{
	"maragu.dev/goqite":                          true,
	"modernc.org/sqlite":                         true,
	"github.com/rabbitmq/amqp091-go":             true,
	"github.com/ThreeDotsLabs/watermill":         true,
	"github.com/jackc/pgx/v5":                    true,
	"github.com/riverqueue/river":                true,
	"github.com/go-sql-driver/mysql":             true,
	"github.com/apache/pulsar-client-go":         true,
	"github.com/ThreeDotsLabs/watermill-amqp/v3": true,
	"github.com/ThreeDotsLabs/watermill-sql/v4":  true,
}

func cpuName() string {
	text, err := os.ReadFile("/proc/cpuinfo")
	if err != nil {
		return "unknown"
	}
	for line := range strings.Lines(string(text)) {
		if name, ok := strings.CutPrefix(line, "model name"); ok {
			return strings.Trim(name, " \t:\n")
		}
	}
	return "unknown"
}

// verdict is what the report says of a bar.
func verdict(held bool) string {
	if held {
		return "held"
	}
	return "MISSED"
}
