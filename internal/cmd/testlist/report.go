package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/settlemq/settle/internal/services"
)

// event is one line of go test -json, as `go doc test2json` describes it.
type event struct {
	Action  string
	Package string
	Test    string
	Output  string
	Elapsed float64 // seconds
}

// test names one test of one package.
type test struct{ pkg, name string }

// report collects what a run of go test says.
type report struct {
	out io.Writer

	printed                 map[test]*strings.Builder   // output of tests that have not ended
	packages                map[string]*strings.Builder // what is to be said of packages that have not ended: they run side by side
	skips                   []skip
	durations               []duration // of tests without subtests
	parents                 map[test]bool
	passed, failed, skipped int
	missing                 []skip // those that a service should have been there for
}

// slowest is the number of tests in the list of the slowest. Tests that take less than a second are
// never listed. Neither are tests with subtests: their time can include the wait for a parallel slot.
const slowest = 15

type duration struct {
	test
	seconds float64
}

type skip struct {
	test
	reason string
}

// read takes every event and prints the output of a test when it has failed, and a package's own lines when it ends. Only top-level
// tests are counted; every skip is listed.
func (r *report) read(events io.Reader) error {
	r.printed = make(map[test]*strings.Builder)
	r.packages = make(map[string]*strings.Builder)
	r.parents = make(map[test]bool)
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
	var e event
	if json.Unmarshal([]byte(line), &e) != nil {
		fmt.Fprint(r.out, line) // not an event: a message of the go command
		return
	}
	t := test{e.Package, e.Test}
	top := e.Test != "" && !strings.Contains(e.Test, "/")
	if e.Test == "" && (e.Action == "pass" || e.Action == "fail" || e.Action == "skip") {
		r.endPackage(e.Package)
		return
	}
	for i, c := range e.Test {
		if c == '/' {
			r.parents[test{e.Package, e.Test[:i]}] = true
		}
	}
	if e.Elapsed >= 1 && !r.parents[t] {
		r.durations = append(r.durations, duration{t, e.Elapsed})
	}
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "output":
		if e.Test == "" {
			r.packageLine(e.Package, e.Output)
			return
		}
		builder(r.printed, t).WriteString(e.Output)
	case "pass":
		if top {
			r.passed++
		}
		delete(r.printed, t)
	case "fail":
		r.flush(t)
		if top {
			r.failed++
		}
		fmt.Fprintf(r.out, "failed: %s %s\n", t.pkg, t.name) // at once: the test that it is a part of may go on for half an hour
		r.print(t.pkg)
	case "skip":
		if top {
			r.skipped++
		}
		r.skip(t)
		delete(r.printed, t)
	}
}

// packageLine keeps what a package says itself: its result, a panic, a leak; not that it passed before its result.
func (r *report) packageLine(pkg, output string) {
	if output == "PASS\n" || strings.Contains(output, "[no test files]") {
		return
	}
	builder(r.packages, pkg).WriteString(output)
}

// flush hands a test's output on to its package.
func (r *report) flush(t test) {
	if b := r.printed[t]; b != nil {
		builder(r.packages, t.pkg).WriteString(b.String())
		delete(r.printed, t)
	}
}

// endPackage prints what is to be said of a package. A test that never ended (a crash, a time-out) has its story told here.
func (r *report) endPackage(pkg string) {
	for t := range r.printed {
		if t.pkg == pkg {
			r.flush(t)
		}
	}
	r.print(pkg)
}

// print prints what has been kept of a package.
func (r *report) print(pkg string) {
	if b := r.packages[pkg]; b != nil {
		fmt.Fprint(r.out, b.String())
		delete(r.packages, pkg)
	}
}

// builder is the text under this key, begun if need be.
func builder[K comparable](all map[K]*strings.Builder, key K) *strings.Builder {
	if all[key] == nil {
		all[key] = new(strings.Builder)
	}
	return all[key]
}

// announcements are the lines that go test itself writes around a test's output.
var announcements = regexp.MustCompile(`^\s*(=== |--- )`)

// skip keeps the reason a test gave. Output before it is not told apart from it: the last line is the reason.
func (r *report) skip(t test) {
	s := skip{test: t, reason: "no reason given"}
	if b := r.printed[t]; b != nil {
		for line := range strings.Lines(b.String()) {
			if !announcements.MatchString(line) && strings.TrimSpace(line) != "" {
				s.reason = strings.TrimSpace(line)
			}
		}
	}
	r.skips = append(r.skips, s)
	if wanted, ok := services.Wanted(s.reason); ok && services.Required(wanted) {
		r.missing = append(r.missing, s)
	}
}

// printSkips lists the skipped tests. Those that only belong to another suite are counted, not named.
func (r *report) printSkips() {
	counts := map[string]int{}
	for _, s := range r.skips {
		if server, ok := services.Wanted(s.reason); ok {
			counts[s.reason[strings.Index(s.reason, "no service "+string(server)):]]++
		} else if _, suite, ok := strings.Cut(s.reason, "runs in make test-all"); ok {
			counts["runs in make test-all"+suite]++
		} else {
			fmt.Fprintf(r.out, "skipped: %s %s: %s\n", s.pkg, s.name, s.reason)
		}
	}
	for _, reason := range slices.Sorted(maps.Keys(counts)) {
		fmt.Fprintf(r.out, "skipped %d: %s\n", counts[reason], reason)
	}
}

// finish prints the skipped tests, the slowest tests and the counts, and reports whether the run may pass.
func (r *report) finish() bool {
	// Where go test itself was ended, packages have not.
	for t := range r.printed {
		r.flush(t)
	}
	for pkg := range r.packages {
		r.endPackage(pkg)
	}
	r.printSkips()
	slices.SortStableFunc(r.durations, func(a, b duration) int { return cmp.Compare(b.seconds, a.seconds) })
	for _, d := range r.durations[:min(slowest, len(r.durations))] {
		fmt.Fprintf(r.out, "slow: %6.1fs %s %s\n", d.seconds, d.pkg, d.name)
	}
	for _, s := range r.missing {
		fmt.Fprintf(r.out, "FAIL: %s %s was skipped for a server that SETTLE_REQUIRE_SERVICES requires\n", s.pkg, s.name)
	}
	fmt.Fprintf(r.out, "%d passed, %d failed, %d skipped\n", r.passed, r.failed, r.skipped)
	return len(r.missing) == 0
}
