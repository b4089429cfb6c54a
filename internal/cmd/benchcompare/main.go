// Command benchcompare compares two result files of `make bench`, and prints the figures that changed
// by more than their spread.
package main

import (
	"fmt"
	"io"
	"os"
	"text/tabwriter"

	"github.com/settlemq/settle/internal/testkit/figures"
)

func main() {
	if err := run(os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "benchcompare:", err)
		os.Exit(1)
	}
}

func run(args []string, out io.Writer) error {
	if len(args) != 2 {
		return fmt.Errorf("it takes two files of figures, the older one first, not %d", len(args))
	}
	var files [2]*figures.File
	for i, path := range args {
		if _, err := os.Stat(path); err != nil {
			return err
		}
		var err error
		if files[i], err = figures.Read(path); err != nil {
			return err
		}
	}
	d := figures.Compare(files[0], files[1])
	if len(d.Moves) > 0 {
		w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, "comparison\tcontestant\tfigure\told\tnew\tchange")
		for _, m := range d.Moves {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\n", m.Comparison, m.Contestant, m.Figure, text(m.Old), text(m.New), change(m))
		}
		if err := w.Flush(); err != nil {
			return err
		}
		fmt.Fprintln(out)
	}
	for _, name := range d.Alone {
		fmt.Fprintf(out, "Only one of the files has %q.\n", name)
	}
	fmt.Fprintf(out, "%d of %d figures moved beyond their spread.\n", len(d.Moves), d.Compared)
	return nil
}

func text(s figures.Spread) string { return fmt.Sprintf("%.3g (%.3g–%.3g)", s.Median, s.Low, s.High) }

func change(m figures.Move) string {
	if m.Old.Median == 0 {
		return "from none"
	}
	return fmt.Sprintf("%+.0f %%", (m.New.Median/m.Old.Median-1)*100)
}
