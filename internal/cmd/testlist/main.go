// Command testlist runs go test and prints a summary: one line for each package, the output of failed
// tests, the progress, the slowest tests and the counts. It fails if go test fails, or if a test was
// skipped for a server that SETTLE_REQUIRE_SERVICES requires.
//
// Usage:
//
//	testlist [-basic] [-times=FILE] [-isolate] [-compile] [go test flags] [--] packages
//
// -basic runs only the tests of make test. It skips the tests that call services.Extended, and does not
// build the packages whose tests have the constraint !basic.
//
// -times writes the result and duration of every test to FILE, and the CPU time of every package.
//
// -isolate gives each package its own database, virtual host or namespace on the shared servers.
// -compile only compiles the selected packages, which needs no server.
//
// -basic, -isolate and -compile need "--" before the packages.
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

	"github.com/settlemq/settle/internal/testkit/services"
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
	basic    bool
	times    string
	isolate  bool
	compile  bool
	exec     string   // the value of go test's -exec
	flags    []string // the other arguments before "--"
	packages []string
}

func parseOptions(args []string) (options, error) {
	var o options
	if i := slices.Index(args, "--"); i >= 0 {
		o.packages = args[i+1:]
		args = args[:i]
	}
	for _, arg := range args {
		switch name, value, hasValue := strings.Cut(arg, "="); {
		case arg == "-basic":
			o.basic = true
		case arg == "-isolate":
			o.isolate = true
		case arg == "-compile":
			o.compile = true
		case !hasValue:
			o.flags = append(o.flags, arg)
		case name == "-times":
			o.times = value
		case name == "-exec":
			o.exec = value
		default:
			o.flags = append(o.flags, arg)
		}
	}
	if (o.basic || o.isolate || o.compile) && len(o.packages) == 0 {
		return o, errors.New(`-basic, -isolate and -compile need packages after "--"`)
	}
	return o, nil
}

func run(args []string, out io.Writer) (int, error) {
	o, err := parseOptions(args)
	if err != nil {
		return 1, err
	}
	r := report{out: out}
	if o.basic {
		if o.packages, err = basicPackages(o.packages); err != nil {
			return 1, err
		}
		if len(o.packages) == 0 {
			fmt.Fprintln(out, "the tests of these packages run in make check")
			r.finish()
			return 0, nil
		}
	}
	if o.compile {
		return 0, compile(o.packages)
	}
	// The wrapper is optional, because -exec disables the test cache.
	if o.times != "" || o.isolate {
		wrapper, remove, err := newWrapper(o.packages, o.isolate)
		if err != nil {
			return 1, err
		}
		defer remove()
		o.exec += " " + wrapper
	}
	if o.exec != "" {
		o.flags = append([]string{"-exec=" + o.exec}, o.flags...)
	}

	code, err := goTest(o, &r)
	if err != nil {
		return 1, err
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
func goTest(o options, r *report) (int, error) {
	cmd := exec.Command("go", slices.Concat([]string{"test", "-json"}, o.flags, o.packages)...)
	if o.basic {
		cmd.Env = append(os.Environ(), services.BasicVariable+"=1")
	}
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
