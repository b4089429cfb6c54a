// Package figures reads and writes the JSON files that hold benchmark results.
package figures

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"time"
)

// File holds the results of each measured part, by the part's name.
type File struct {
	Parts map[string]Part `json:"parts"`
}

// Part holds the results of one part from one benchmark run.
type Part struct {
	Conditions
	RoundSeconds float64      `json:"round_seconds,omitempty"` // the target length of time-bounded rounds
	Comparisons  []Comparison `json:"comparisons,omitempty"`
	Series       []Series     `json:"series,omitempty"`
}

// Series is one figure of a measurement other than a throughput comparison, with one value per round.
type Series struct {
	Measurement string    `json:"measurement"`
	Row         string    `json:"row"`    // in the measurement's table in the report
	Figure      string    `json:"figure"` // with its unit
	Values      []float64 `json:"values"`
}

// Conditions describes the machine, the software and the command of a measurement.
type Conditions struct {
	Measured time.Time `json:"measured"`
	Commit   string    `json:"commit,omitempty"`
	Command  string    `json:"command"`
	Platform string    `json:"platform"`
	CPUs     int       `json:"cpus"`
	CPU      string    `json:"cpu"`
	Memory   int64     `json:"memory_bytes,omitempty"`
	Go       string    `json:"go"`
	Server   string    `json:"server,omitempty"`
	Versions []string  `json:"versions,omitempty"` // of the other libraries
}

// Comparison holds the results of several contestants that did the same work in one run.
type Comparison struct {
	Name        string       `json:"name"`
	Base        string       `json:"base"` // the contestant that ratios refer to
	Messages    int          `json:"messages"`
	Contestants []Contestant `json:"contestants"`
}

// Contestant holds the results of one contestant, with one value per round.
type Contestant struct {
	Name        string               `json:"name"`
	Messages    int                  `json:"messages,omitempty"` // per run, if the rounds are time-bounded
	PerSecond   []float64            `json:"messages_per_second"`
	CPU         []float64            `json:"cpu_microseconds"` // per message
	Allocations []float64            `json:"allocations"`      // per message
	Bytes       []float64            `json:"bytes_allocated"`  // per message
	PeakHeap    []float64            `json:"peak_heap_bytes"`
	Notes       map[string][]float64 `json:"notes,omitempty"` // further figures, by name
}

// Read reads a file. If it does not exist, Read returns an empty File.
func Read(path string) (*File, error) {
	f := &File{Parts: make(map[string]Part)}
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return f, nil
	}
	if err == nil {
		err = json.Unmarshal(text, f)
	}
	if err != nil {
		return nil, fmt.Errorf("reading the figures in %s: %w", path, err)
	}
	return f, nil
}

// Write writes the file.
func (f *File) Write(path string) error {
	text, err := json.MarshalIndent(f, "", "\t")
	if err == nil {
		err = os.WriteFile(path, append(text, '\n'), 0o644)
	}
	if err != nil {
		return fmt.Errorf("writing the figures: %w", err)
	}
	return nil
}
