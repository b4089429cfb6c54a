package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/figures"
)

// resultsHead begins the file of results.
const resultsHead = `# Results

Made by ` + "`make bench`" + `; ` + "`make bench ONLY=rabbit`" + ` measures a part again and leaves the others.
Each part says when, on what and by which command it was measured. A ratio carries over to other machines; the
absolute figures do not. [results.json](results.json) has what each round measured, and ` + "`make bench-compare`" + ` shows
what moved between two such files.

`

// writeSection puts the report of a part into the file, in the place of the
// part's last one.
func writeSection(path, name, report string) error {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	sections := make(map[string]string)
	for i, s := range strings.Split("\n"+string(text), "\n## ") {
		if i == 0 {
			continue
		}
		title, _, _ := strings.Cut(s, "\n")
		sections[title] = "## " + strings.TrimSpace(s) + "\n\n"
	}
	sections[name] = strings.TrimSpace(report) + "\n\n"
	var all strings.Builder
	all.WriteString(resultsHead)
	for _, p := range parts {
		all.WriteString(sections[p.name])
	}
	if err := os.WriteFile(path, []byte(strings.TrimSpace(all.String())+"\n"), 0o644); err != nil {
		return fmt.Errorf("writing the results: %w", err)
	}
	return nil
}

// writeFigures puts what a part measured into the file, in the place of what it measured last.
func writeFigures(path, name string, measured figures.Part) error {
	f, err := figures.Read(path)
	if err != nil {
		return err
	}
	f.Parts[name] = measured
	return f.Write(path)
}

// sheet is what an extra writes on: its report, and the same figures for programs.
type sheet struct {
	io.Writer
	measurement string
	series      []figures.Series
}

// keep keeps a figure of a row of the report, with a value for each round.
func (s *sheet) keep(row, figure string, values ...float64) {
	s.series = append(s.series, figures.Series{Measurement: s.measurement, Row: row, Figure: figure, Values: values})
}

// keepTimes is keep for times, which it keeps in µs.
func (s *sheet) keepTimes(row, figure string, times ...time.Duration) {
	s.keep(row, figure+", µs", each(times, func(d time.Duration) float64 { return float64(d) / float64(time.Microsecond) })...)
}

const detailsFile = "DETAILS.md"

// store writes the results of a part to the files that the flags name.
func (c config) store(p part, section string, measured figures.Part) error {
	if c.json != "" {
		if err := writeFigures(c.json, p.name, measured); err != nil {
			return err
		}
	}
	if c.out != "" {
		return writeSection(c.out, p.name, section)
	}
	return nil
}
