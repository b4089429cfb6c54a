package main

import (
	"context"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/action"
)

// jobsDelete is `settle jobs delete`.
func (s *shell) jobsDelete(ctx context.Context, cmd *cli.Command) error {
	sel, err := selectionOf(cmd)
	if err != nil {
		return err
	}
	hasIDs := !s.coversSeveral() && len(s.args.values) > 1
	switch text, hasText := sel.given["text"]; {
	case len(sel.given) == 0 && !hasIDs:
		return usageErrorf("no jobs are selected; give their IDs, or -state, %s or -cause-id", searchList)
	case hasText && strings.TrimSpace(text) == "":
		return usageErrorf("-text is empty; give it a value or remove it")
	}
	sel.outbox = cmd.String("outbox")
	return s.changeJobs(ctx, sel, change{action.Change{Kind: action.Erase}, "permanently delete %s", "deleted", jobs})
}
