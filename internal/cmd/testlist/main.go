// Command testlist runs go test and prints a summary: one line for each package, the output of failed
// tests, the progress, the slowest tests and the counts. It fails if go test fails, or if a test was
// skipped for a server that SETTLE_REQUIRE_SERVICES requires.
//
// Usage:
//
//	testlist [-except=LIST]... [-only=LIST] [-times=FILE] [-isolate] [-compile] [go test flags] [--] packages
//
// -except leaves out the tests that the file LIST names, and -only runs no others. Both need "--"
// before the packages. With -only, an entry that matches no test fails the run. extended.txt explains
// the format of a list.
//
// -times writes the result and duration of every test to FILE, and the CPU time of every package.
//
// -isolate gives each package its own database, virtual host or namespace on the shared servers.
// -compile only compiles the selected packages, which needs no server. Both need "--" too.
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strings"
	"time"
)

// progressInterval is the time between two progress lines.
const progressInterval = 30 * time.Second

func main() {
	var code int
	var err error
	if len(os.Args) > 1 && os.Args[1] == wrapFlag {
		code, err = wrap(os.Args[2:])
	} else {
		// An interrupt also reaches go test, and its last events are still reported.
		signal.Ignore(os.Interrupt)
		code, err = run(os.Args[1:], os.Stdout)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "testlist:", err)
		code = 1
	}
	os.Exit(code)
}

// options are the parsed arguments.
type options struct {
	except   []string // the paths of the lists
	only     string
	times    string
	isolate  bool
	compile  bool
	exec     string   // the value of go test's -exec
	flags    []string // the other arguments before "--"
	packages []string
}

func (o options) hasList() bool { return o.only != "" || len(o.except) > 0 }

func parseOptions(args []string) (options, error) {
	var o options
	if i := slices.Index(args, "--"); i >= 0 {
		o.packages = args[i+1:]
		args = args[:i]
	}
	for _, arg := range args {
		switch name, value, hasValue := strings.Cut(arg, "="); {
		case arg == "-isolate":
			o.isolate = true
		case arg == "-compile":
			o.compile = true
		case !hasValue:
			o.flags = append(o.flags, arg)
		case name == "-except":
			o.except = append(o.except, value)
		case name == "-only":
			o.only = value
		case name == "-times":
			o.times = value
		case name == "-exec":
			o.exec = value
		default:
			o.flags = append(o.flags, arg)
		}
	}
	if (o.hasList() || o.isolate || o.compile) && len(o.packages) == 0 {
		return o, errors.New(`-except, -only, -isolate and -compile need packages after "--"`)
	}
	return o, nil
}

func run(args []string, out io.Writer) (int, error) {
	o, err := parseOptions(args)
	if err != nil {
		return 1, err
	}
	r := report{out: out}
	selected := selection{packages: o.packages}
	if o.hasList() {
		if selected, err = selectTests(o); err != nil {
			return 1, err
		}
		if len(selected.packages) == 0 {
			fmt.Fprintln(out, "no test of these packages belongs to this run; see the lists in internal/cmd/testlist")
			r.finish()
			return 0, nil
		}
	}
	if o.compile {
		return 0, compile(selected.packages)
	}
	// The wrapper is optional, because -exec disables the test cache.
	if o.hasList() || o.times != "" || o.isolate {
		wrapper, remove, err := newWrapper(selected, o.isolate)
		if err != nil {
			return 1, err
		}
		defer remove()
		o.exec += " " + wrapper
	}
	if o.exec != "" {
		o.flags = append([]string{"-exec=" + o.exec}, o.flags...)
	}

	code, err := goTest(slices.Concat(o.flags, selected.packages), &r)
	if err != nil {
		return 1, err
	}
	if o.only != "" {
		r.problems = append(r.problems, selected.staleEntries(r.results)...)
	}
	if o.times != "" {
		if err := writeTimes(o.times, r.results); err != nil {
			fmt.Fprintln(out, "cannot save the times:", err) // the checkout may be read-only
		} else {
			r.timesFile = o.times
		}
	}
	if !r.finish() && code == 0 {
		code = 1
	}
	return code, nil
}

// goTest runs go test, passes its events to r, and returns its exit code.
func goTest(args []string, r *report) (int, error) {
	cmd := exec.Command("go", append([]string{"test", "-json"}, args...)...)
	cmd.Stderr = os.Stderr
	events, err := cmd.StdoutPipe()
	if err != nil {
		return 1, err
	}
	if err := cmd.Start(); err != nil {
		return 1, err
	}
	stop := r.showProgress(progressInterval)
	err = r.read(events)
	stop()
	if err != nil {
		_, _ = io.Copy(io.Discard, events)
		_ = cmd.Wait()
		return 1, fmt.Errorf("reading the output of go test: %w", err)
	}
	if err := cmd.Wait(); err != nil && cmd.ProcessState.ExitCode() <= 0 {
		r.problems = append(r.problems, "go test: "+err.Error())
		return 1, nil
	}
	return cmd.ProcessState.ExitCode(), nil
}
