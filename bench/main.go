// Command bench measures settle, the raw clients and peer libraries on the same work.
//
//	go run . -list
//	go run . -only enqueue-postgres-batch -rounds 3 -duration 500ms
//	go run . -only consume-pulsar -alone settle -cpuprofile cpu.out
//
// `make bench` starts the servers and runs the headline parts, which generate RESULTS.md. The other
// parts run only by name, and each replaces its section of DETAILS.md. Servers are found through the
// variables of scripts/services.sh, such as SETTLE_RABBIT_URL. A part without its server is skipped.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// config holds the command's flags.
type config struct {
	only, match, alone string
	rounds, scale      int
	duration           time.Duration
	profile, out, json string
	against            string
	list, render       bool
}

func main() {
	log.SetFlags(0)
	var c config
	flag.StringVar(&c.only, "only", "", "comma-separated parts or sets to run; the default is the headline parts")
	flag.BoolVar(&c.list, "list", false, "print the parts and their sets")
	flag.StringVar(&c.match, "match", "", "run only the measurements whose name contains this text; for features, a regular expression for BACKEND/AREA/INTERFACE/NAME")
	flag.StringVar(&c.alone, "alone", "", "run only this contestant or library, for a profile")
	flag.IntVar(&c.rounds, "rounds", 5, "number of rounds after the warm-up")
	flag.DurationVar(&c.duration, "duration", 700*time.Millisecond, "target length of one contestant's round in the headline parts")
	flag.IntVar(&c.scale, "scale", 1, "divide message counts and durations by this, for a quick check")
	flag.StringVar(&c.profile, "cpuprofile", "", "write a CPU profile to this file; timed work has the label contestant")
	flag.StringVar(&c.out, "out", "", "write the headline page to this file, and the chart and "+detailsFile+" to its directory")
	flag.StringVar(&c.json, "json", "", "store the figures of every round in this file, replacing those of the parts that ran; the default with -out is results.json")
	flag.BoolVar(&c.render, "render", false, "write the headline page from the figures in -json, without measuring")
	flag.StringVar(&c.against, "against", "", "compare settle's throughput with that in another build of this program, in alternating rounds")
	flag.Parse()
	if err := c.run(); err != nil {
		log.Fatal(err)
	}
}

func (c config) run() error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if library := os.Getenv(childVariable); library != "" {
		return runChild(ctx, library)
	}
	if c.rounds < 1 || c.scale < 1 || c.duration <= 0 {
		return errors.New("-rounds, -scale and -duration must be positive")
	}
	if c.list {
		for _, p := range parts {
			fmt.Printf("%-30s %s\n", p.name, strings.Join(p.sets(), " "))
		}
		return nil
	}
	if c.render {
		if c.out == "" || c.json == "" {
			return errors.New("-render needs -out and -json")
		}
		f, err := figures.Read(c.json)
		if err != nil {
			return err
		}
		return writePage(c.out, f)
	}
	if c.out != "" && c.json == "" { // the page is generated from the figures of all parts
		c.json = filepath.Join(filepath.Dir(c.out), "results.json")
	}
	if name := os.Getenv(partVariable); name != "" {
		c.only = name
	}
	selected, err := selectParts(c.only)
	if err != nil {
		return err
	}
	if c.profile != "" {
		f, err := os.Create(c.profile)
		if err != nil {
			return err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		defer pprof.StopCPUProfile()
	}
	runPart := c.runHere
	if len(selected) > 1 && c.profile == "" {
		runPart = c.runIsolated
	}
	if c.against != "" {
		runPart = c.runAgainst
	}
	var failed []string
	for _, p := range selected {
		if err := runPart(ctx, p); err != nil {
			log.Printf("%s failed: %v", p.name, err)
			failed = append(failed, p.name)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	if len(failed) > 0 {
		return fmt.Errorf("failed parts: %s", strings.Join(failed, ","))
	}
	return nil
}

// selectParts returns the parts that the value of -only names.
func selectParts(only string) ([]part, error) {
	names := strings.FieldsFunc(only, func(r rune) bool { return r == ',' })
	if len(names) == 0 {
		names = []string{headlineSet}
	}
	for _, name := range names {
		if !slices.ContainsFunc(parts, func(p part) bool { return p.named(name) }) {
			return nil, fmt.Errorf("unknown part %q; -list prints the parts", name)
		}
	}
	return slices.DeleteFunc(slices.Clone(parts), func(p part) bool { return !slices.ContainsFunc(names, p.named) }), nil
}

// runHere measures a part in this process and stores its results.
func (c config) runHere(ctx context.Context, p part) error {
	section, measured, err := p.run(ctx, os.Stdout, c)
	if missing, ok := errors.AsType[noServiceError](err); ok {
		fmt.Printf("%s is skipped: %v.\n\n", p.name, missing)
		return nil
	}
	if err != nil {
		return err
	}
	return c.store(p, section, measured)
}

// Environment variables through which runIsolated instructs its subprocess.
const (
	partVariable   = "SETTLE_BENCH_PART"
	commitVariable = "SETTLE_BENCH_COMMIT"
)

// runIsolated measures a part in a subprocess, so that a crash, a hang or a leak cannot affect the
// other parts. A headline part has a time limit and a second attempt.
func (c config) runIsolated(ctx context.Context, p part) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	attempt := func() error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		if p.headline() {
			limit := 90*time.Second + 20*time.Duration(c.rounds+1)*c.duration
			if p.hasReplicas() {
				limit += runLimit
			}
			if strings.HasPrefix(p.name, largeListsPrefix) {
				limit = largeListsLimit
			}
			defer time.AfterFunc(limit, func() {
				log.Printf("%s did not finish in %v", p.name, limit)
				cancel()
			}).Stop()
		}
		cmd := exec.CommandContext(ctx, program, os.Args[1:]...)
		cmd.Env = append(os.Environ(), partVariable+"="+p.name, commitVariable+"="+commit())
		cmd.Stdout = os.Stdout
		cmd.Stderr = os.Stderr
		cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
		cmd.WaitDelay = 5 * time.Second
		return cmd.Run()
	}
	start := time.Now()
	if err = attempt(); err != nil && p.headline() && ctx.Err() == nil {
		log.Printf("%s: trying again", p.name)
		err = attempt()
	}
	log.Printf("%s took %v", p.name, time.Since(start).Round(100*time.Millisecond))
	return err
}
