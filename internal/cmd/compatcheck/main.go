// Command compatcheck runs a release's tests against the code in the working tree, and lists each
// test whose result differs. It fails unless every difference is in the file of accepted ones.
//
// Tests that no longer compile depend on private names, and are counted but not run. The API check
// of make lint covers changes to exported names.
//
// Usage, from the root of the repository:
//
//	compatcheck -release COMMIT [-accepted FILE] [-run REGEXP] [PACKAGE...]
package main

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// check holds the settings of one comparison.
type check struct {
	repository string
	release    string
	accepted   string // the path of the file of accepted differences
	run        string // selects top-level tests
	packages   []string
	out        io.Writer
}

func main() {
	c := check{repository: ".", out: os.Stdout}
	flag.StringVar(&c.release, "release", "", "the commit or tag of the release")
	flag.StringVar(&c.accepted, "accepted", "api/accepted-differences", "the file of accepted differences")
	flag.StringVar(&c.run, "run", "", "run only the top-level tests that match this regular expression")
	flag.Parse()
	c.packages = flag.Args()
	if err := c.compare(); err != nil {
		fmt.Fprintln(os.Stderr, "compatcheck:", err)
		os.Exit(1)
	}
}

func (c *check) compare() error {
	if c.release == "" {
		return errors.New("no release to compare with; pass -release COMMIT")
	}
	selected, err := regexp.Compile(c.run)
	if err != nil {
		return fmt.Errorf("invalid -run: %w", err)
	}
	accepted, err := readAccepted(c.accepted, c.release)
	if err != nil {
		return err
	}
	scratch, err := os.MkdirTemp("", "settle-compat-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)
	released := filepath.Join(scratch, "released")
	mixed := filepath.Join(scratch, "mixed")
	if err := exportRelease(c.repository, c.release, released); err != nil {
		return err
	}
	if err := mixTrees(c.repository, released, mixed); err != nil {
		return err
	}
	if len(c.packages) == 0 {
		if c.packages, err = publicPackages(released); err != nil {
			return err
		}
	}

	var total tally
	for _, pkg := range c.packages {
		pkg = filepath.ToSlash(filepath.Clean(pkg))
		if err := c.comparePackage(released, mixed, pkg, selected, accepted, &total); err != nil {
			return fmt.Errorf("%s: %w", pkg, err)
		}
	}
	fmt.Fprintf(c.out, "%d same, %d accepted, %d different, %d not passing in the release, %d not run because they use private names\n",
		total.same, total.accepted, total.different, total.inconclusive, total.private)
	if total.different > 0 {
		return fmt.Errorf("results differ from %s; restore the behaviour, or add each corrected result or changed wording to %s", c.release, c.accepted)
	}
	return nil
}

// tally counts top-level tests.
type tally struct {
	same, accepted, different int
	inconclusive              int // they fail or are skipped in the release too
	private                   int
}

func (c *check) comparePackage(released, mixed, pkg string, selected *regexp.Regexp, accepted map[string]exceptions, total *tally) error {
	all, err := testNames(filepath.Join(released, pkg), selected)
	if err != nil || len(all) == 0 {
		return err
	}
	if err := rename(filepath.Join(mixed, pkg), accepted[pkg].renamed); err != nil {
		return err
	}
	causes, err := prune(mixed, pkg)
	if err != nil {
		return err
	}
	public, err := testNames(filepath.Join(mixed, pkg), selected)
	if err != nil {
		return err
	}
	total.private += len(all) - len(public)
	fmt.Fprintf(c.out, "%s: running %d of %d tests\n", pkg, len(public), len(all))
	if len(public) < len(all)/2 {
		fmt.Fprintf(c.out, "Most tests do not compile. If a private name was only renamed, add it to %s.\n%s", c.accepted, excerpt(causes))
	}
	now, err := runTests(mixed, pkg, public)
	if err != nil {
		return err
	}

	// Only the tests that did not pass need to run against the release's own code.
	maps.DeleteFunc(now, func(_ string, r result) bool { return r.action == "pass" })
	total.same += len(public) - len(now)
	suspects := slices.Sorted(maps.Keys(now))
	before, err := runTests(released, pkg, suspects)
	if err != nil {
		return err
	}
	for _, name := range suspects {
		reason, isAccepted := accepted[pkg].reasons[name]
		switch {
		case before[name].action != "pass":
			total.inconclusive++
			fmt.Fprintf(c.out, "inconclusive: %s %s; in %s: %s\n%s", pkg, name, c.release, before[name].action, excerpt(before[name].output))
		case isAccepted:
			total.accepted++
			fmt.Fprintf(c.out, "accepted: %s %s (%s)\n", pkg, name, reason)
		default:
			total.different++
			fmt.Fprintf(c.out, "DIFFERENT: %s %s passed in %s; now: %s\n%s", pkg, name, c.release, now[name].action, excerpt(now[name].output))
		}
	}
	return nil
}

// excerpt returns the first lines of a long text.
func excerpt(text string) string {
	const maxLines = 40
	lines := strings.SplitAfterN(text, "\n", maxLines+1)
	if len(lines) > maxLines {
		lines[maxLines] = "...\n"
	}
	return strings.Join(lines, "")
}
