package main

import (
	"fmt"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/search"
)

// pasteHintsOf explains the filters that may have been pasted with extra characters. They apply as given,
// because a key or an ID may really have those.
func pasteHintsOf(cmd *cli.Command) (hints []string) {
	if !slices.ContainsFunc(cmd.Flags, func(f cli.Flag) bool { return f.Names()[0] == "text" }) { // it has no filters
		return nil
	}
	for _, flag := range []string{"type", "key", "id", "message-id", "text", "schedule", "stored-schedule"} {
		value := cmd.String(flag)
		trimmed := search.Trim(value)
		if flag == "id" {
			trimmed = search.TrimID(value)
		}
		if trimmed != value && trimmed != "" {
			hints = append(hints, fmt.Sprintf("the outer spaces or the leading # of -%s %q must match too; without them it is -%[1]s %[3]s", flag, value, shellQuote(trimmed)))
		}
	}
	return hints
}
