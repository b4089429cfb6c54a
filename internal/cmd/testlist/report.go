package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// event is one line of go test -json, as `go doc test2json` describes it.
type event struct {
	Action  string
	Package string
	Test    string
	Output  string
	Elapsed float64 // seconds
}

// test names one test of one package. The name is empty for the package itself.
type test struct{ pkg, name string }

// result is how a test or a package ended.
type result struct {
	test
	action  string // pass, fail or skip
	seconds float64
	cpu     float64 // of a package that ran in the wrapper, in seconds
	parent  bool    // the test has subtests
	reason  string  // of a skip
}

// report collects the events of a run of go test.
type report struct {
	out       io.Writer
	problems  []string // reasons to fail the run, other than failed tests
	timesFile string

	mu       sync.Mutex                  // guards out and the fields below while the progress is shown
	printed  map[test]*strings.Builder   // output of tests that have not ended
	packages map[string]*strings.Builder // output of packages that have not ended
	running  []string                    // packages
	parents  map[test]bool
	cpu      map[string]float64
	warnings map[string][]string // of the wrapper, by server
	results  []result
}

// read takes every event. It prints the output of a test when the test fails, and a package's own
// lines when the package ends.
func (r *report) read(events io.Reader) error {
	r.printed = make(map[test]*strings.Builder)
	r.packages = make(map[string]*strings.Builder)
	r.parents = make(map[test]bool)
	r.cpu = make(map[string]float64)
	r.warnings = make(map[string][]string)
	lines := bufio.NewReader(events)
	for {
		line, err := lines.ReadString('\n')
		if line != "" {
			r.line(line)
		}
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func (r *report) line(line string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	var e event
	if json.Unmarshal([]byte(line), &e) != nil {
		fmt.Fprint(r.out, line) // not an event: a message of the go command
		return
	}
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "start":
		r.running = append(r.running, shortName(e.Package))
	case "output":
		r.output(e)
	case "pass", "fail", "skip":
		r.end(e)
	}
}

func (r *report) output(e event) {
	if seconds, ok := strings.CutPrefix(e.Output, cpuPrefix); ok {
		r.cpu[e.Package], _ = strconv.ParseFloat(strings.TrimSpace(seconds), 64)
		return
	}
	if warning, ok := strings.CutPrefix(e.Output, warningPrefix); ok {
		server, message, _ := strings.Cut(strings.TrimSpace(warning), ": ")
		r.warnings[server] = append(r.warnings[server], message)
		return
	}
	switch {
	case e.Test != "":
		builder(r.printed, test{e.Package, e.Test}).WriteString(e.Output)
	case e.Output != "PASS\n" && !strings.Contains(e.Output, "[no test files]"):
		builder(r.packages, e.Package).WriteString(e.Output)
	}
}

// end records the result of a test or a package.
func (r *report) end(e event) {
	t := test{e.Package, e.Test}
	for i, c := range e.Test {
		if c == '/' {
			r.parents[test{e.Package, e.Test[:i]}] = true
		}
	}
	ended := result{test: t, action: e.Action, seconds: e.Elapsed, parent: r.parents[t]}
	switch {
	case e.Test == "":
		ended.cpu = r.cpu[e.Package]
		r.endPackage(e.Package)
	case e.Action == "fail":
		// The parent may run for many more minutes, so the failure is printed now.
		r.flush(t)
		fmt.Fprintf(r.out, "failed: %s %s\n", t.pkg, t.name)
		r.print(t.pkg)
	case e.Action == "skip":
		ended.reason = r.skipReason(t)
	}
	delete(r.printed, t)
	r.results = append(r.results, ended)
}

// flush appends a test's output to that of its package.
func (r *report) flush(t test) {
	if b := r.printed[t]; b != nil {
		builder(r.packages, t.pkg).WriteString(b.String())
		delete(r.printed, t)
	}
}

// endPackage prints the output of a package, and of its tests that never ended because of a crash or
// a timeout.
func (r *report) endPackage(pkg string) {
	for t := range r.printed {
		if t.pkg == pkg {
			r.flush(t)
		}
	}
	r.print(pkg)
	r.running = slices.DeleteFunc(r.running, func(name string) bool { return name == shortName(pkg) })
}

// print prints the buffered output of a package.
func (r *report) print(pkg string) {
	if b := r.packages[pkg]; b != nil {
		fmt.Fprint(r.out, b.String())
		delete(r.packages, pkg)
	}
}

// builder returns the buffer for a key, and creates it if necessary.
func builder[K comparable](all map[K]*strings.Builder, key K) *strings.Builder {
	if all[key] == nil {
		all[key] = new(strings.Builder)
	}
	return all[key]
}

// announcements are the lines that go test itself writes around a test's output.
var announcements = regexp.MustCompile(`^\s*(=== |--- )`)

// skipReason returns the last line that a skipped test has logged.
func (r *report) skipReason(t test) string {
	reason := "no reason given"
	for line := range strings.Lines(builder(r.printed, t).String()) {
		if !announcements.MatchString(line) && strings.TrimSpace(line) != "" {
			reason = strings.TrimSpace(line)
		}
	}
	return reason
}

// showProgress prints a line at each interval, until stop is called.
func (r *report) showProgress(interval time.Duration) (stop func()) {
	began := time.Now()
	done := make(chan struct{})
	var printer sync.WaitGroup
	printer.Go(func() {
		for ticks := time.Tick(interval); ; {
			select {
			case <-ticks:
				r.printProgress(time.Since(began))
			case <-done:
				return
			}
		}
	})
	return func() {
		close(done)
		printer.Wait()
	}
}

func (r *report) printProgress(elapsed time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	activity := "building"
	if len(r.running) > 0 {
		activity = "running " + strings.Join(r.running, ", ")
	}
	var ended int
	for _, result := range r.results {
		if result.name != "" {
			ended++
		}
	}
	fmt.Fprintf(r.out, "[%v] %d tests and subtests done; %s\n", elapsed.Round(time.Second), ended, activity)
}

// shortName returns an import path relative to the repository.
func shortName(pkg string) string { return strings.TrimPrefix(pkg, "github.com/settlemq/settle/") }
