package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/settlemq/settle/internal/testkit/figures"
)

// This file compares settle's throughput in two builds of this program. Their rounds alternate, so a
// drift of the machine affects both.

// runAgainst measures a part with this program and with that of -against, and prints both rates.
func (c config) runAgainst(ctx context.Context, p part) error {
	if p.comparisons == nil {
		return fmt.Errorf("-against compares throughput, which %s does not measure; select a part such as consume-postgres", p.name)
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	programs := [2]string{c.against, self}
	var rates [2][]float64
	for round := range c.rounds {
		for _, i := range []int{round % 2, 1 - round%2} {
			rate, err := c.oneRound(ctx, programs[i], p)
			if err != nil {
				return err
			}
			rates[i] = append(rates[i], rate)
		}
	}
	other := figures.SpreadOf(rates[0])
	this := figures.SpreadOf(rates[1])
	fmt.Printf("%s: %s is %s the other build's %s\n", p.name, rateText(this), ratioText(this.Median/other.Median), rateText(other))
	return nil
}

// oneRound returns settle's throughput in one round of a program, after that program's warm-up.
func (c config) oneRound(ctx context.Context, program string, p part) (float64, error) {
	dir, err := os.MkdirTemp("", "settle-bench")
	if err != nil {
		return 0, err
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "results.json")
	cmd := exec.CommandContext(ctx, program, "-only", p.name, "-alone", settleLibrary, "-rounds", "1", "-duration", c.duration.String(), "-json", file)
	output, err := cmd.CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("%s: %w: %s", program, err, output)
	}
	f, err := figures.Read(file)
	if err != nil {
		return 0, err
	}
	measured := f.Parts[p.name].Comparisons
	if len(measured) == 0 {
		return 0, fmt.Errorf("%s measured no contestant named %s: %s", program, settleLibrary, output)
	}
	return rate(&measured[0], settleLibrary), nil
}
