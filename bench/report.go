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
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// report writes a comparison's figures as Markdown that also reads well in a terminal.
func (c *comparison) report(w io.Writer, part string, result *figures.Comparison) {
	fmt.Fprintf(w, "### %s: %s\n\n", part, c.name)
	if c.work != "" {
		fmt.Fprintln(w, c.work)
	}
	if c.span == 0 {
		fmt.Fprintf(w, "Messages per run: %s. ", thousands(float64(result.Messages)))
	}
	fmt.Fprintf(w, "Rounds: %d.\n\n", len(result.Contestants[0].PerSecond))
	base := rate(result, c.base)
	if c.ideal > 0 {
		base = c.ideal
	}
	rows := [][]string{{"contestant", "messages/s", "ratio", "CPU/message", "allocations", "bytes", "peak heap", "notes"}}
	for _, one := range result.Contestants {
		ratio := ""
		if base > 0 {
			ratio = fmt.Sprintf("%.2f", median(one.PerSecond)/base)
		}
		var notes []string
		for _, note := range slices.Sorted(maps.Keys(one.Notes)) {
			notes = append(notes, fmt.Sprintf("%s %.2f", note, median(one.Notes[note])))
		}
		rows = append(rows, []string{
			one.Name, spreadText(one.PerSecond, 0), ratio, fmt.Sprintf("%.1fµs", median(one.CPU)),
			fmt.Sprintf("%.1f", median(one.Allocations)), fmt.Sprintf("%.0f", median(one.Bytes)),
			fmt.Sprintf("%.1f MB", median(one.PeakHeap)/(1<<20)), strings.Join(notes, ", "),
		})
	}
	if !slices.ContainsFunc(rows[1:], func(row []string) bool { return row[len(row)-1] != "" }) {
		for i, row := range rows {
			rows[i] = row[:len(row)-1]
		}
	}
	table(w, rows)
	for _, one := range c.contestants {
		if one.settings == "" {
			continue
		}
		fmt.Fprintf(w, "- **%s**: %s.", one.name, one.settings)
		if one.done != "" {
			fmt.Fprintf(w, " Done when %s.", one.done)
		}
		fmt.Fprintln(w)
	}
	fmt.Fprintln(w)
}

// rate returns the median throughput of a contestant, including its second row, or 0.
func rate(result *figures.Comparison, name string) float64 {
	var all []float64
	for _, one := range result.Contestants {
		if one.Name == name || one.Name == name+again {
			all = append(all, one.PerSecond...)
		}
	}
	return median(all)
}

func median(values []float64) float64 { return figures.SpreadOf(values).Median }

// thousands formats a non-negative number with thousands separators and without decimals.
func thousands(v float64) string {
	text := fmt.Sprintf("%.0f", v)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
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

// conditions describes the current run. about describes its server.
func conditions(about string) figures.Conditions {
	c := figures.Conditions{
		Measured: time.Now().UTC().Truncate(time.Second), Commit: commit(),
		Command:  strings.Join(append([]string{"go run ."}, os.Args[1:]...), " "),
		Platform: runtime.GOOS + "/" + runtime.GOARCH, CPUs: runtime.NumCPU(), CPU: procValue("/proc/cpuinfo", "model name"),
		Go: runtime.Version(), Server: about,
	}
	if kB, err := strconv.ParseInt(strings.TrimSuffix(procValue("/proc/meminfo", "MemTotal"), " kB"), 10, 64); err == nil {
		c.Memory = kB << 10
	}
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, d := range info.Deps {
			if peers[d.Path] {
				c.Versions = append(c.Versions, d.Path+" "+d.Version)
			}
		}
	}
	return c
}

// commit returns the commit that this program was built from. It is read once, so that a commit
// during the run does not change it. Edits to documents and results do not make it dirty.
var commit = sync.OnceValue(func() string {
	if given := os.Getenv(commitVariable); given != "" {
		return given
	}
	out, err := exec.Command("git", "rev-parse", "--short", "HEAD").Output()
	if err != nil {
		return "unknown"
	}
	name := strings.TrimSpace(string(out))
	if exec.Command("git", "diff", "--quiet", "HEAD", "--", ":/*.go", ":/*go.mod").Run() != nil {
		name += "-dirty"
	}
	return name
})

// reportConditions starts the section of a part.
func reportConditions(w io.Writer, part string, c *figures.Conditions) {
	fmt.Fprintf(w, "## %s\n\nMeasured at commit %s on %s: %s, %d CPUs (%s), %s.\n", part, c.Commit, c.Measured.Format(time.DateOnly), c.Platform, c.CPUs, c.CPU, c.Go)
	if c.Server != "" {
		fmt.Fprintf(w, "Server: %s.\n", c.Server)
	}
	fmt.Fprintln(w)
}

// peers are the modules whose versions are recorded.
var peers = map[string]bool{
	"maragu.dev/goqite":                           true,
	"modernc.org/sqlite":                          true,
	"github.com/rabbitmq/amqp091-go":              true,
	"github.com/ThreeDotsLabs/watermill":          true,
	"github.com/jackc/pgx/v5":                     true,
	"github.com/riverqueue/river":                 true,
	"github.com/go-sql-driver/mysql":              true,
	"github.com/apache/pulsar-client-go":          true,
	"github.com/ThreeDotsLabs/watermill-amqp/v3":  true,
	"github.com/ThreeDotsLabs/watermill-sql/v4":   true,
	"github.com/ThreeDotsLabs/watermill-kafka/v3": true,
	"github.com/IBM/sarama":                       true,
	"github.com/twmb/franz-go":                    true,
	"github.com/dbos-inc/dbos-transact-golang":    true,
}

// procValue returns the first value of a key in a file of /proc.
func procValue(path, key string) string {
	text, _ := os.ReadFile(path) // only Linux has it
	for line := range strings.Lines(string(text)) {
		if value, ok := strings.CutPrefix(line, key); ok {
			return strings.Trim(value, " \t:\n")
		}
	}
	return "unknown"
}
