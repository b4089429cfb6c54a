package main

import (
	"context"
	"fmt"
	"strings"

	"github.com/urfave/cli/v3"
)

func scheduleFlags() []cli.Flag {
	return []cli.Flag{&cli.StringFlag{Name: "forget", Usage: "delete the overdue entry `NAME`, which was removed or renamed; its missed runs are not made up"}}
}

// forgetSchedule is `settle schedules -forget`.
func (s *shell) forgetSchedule(ctx context.Context, cmd *cli.Command, t *sqlBackend, tables []string) error {
	name := cmd.String("forget")
	if len(tables) > 1 {
		return usageErrorf("-forget needs one schedule table as its argument; choose from: %s", strings.Join(tables, ", "))
	}
	if err := misplacedURL(name); err != nil {
		return err
	}
	if err := t.scheduler(tables[0]).Forget(ctx, name); err != nil {
		return err
	}
	if cmd.Bool("json") {
		return s.printJSON(map[string]any{"table": tables[0], "forgotten": name})
	}
	fmt.Fprintf(s.out, "forgot the schedule %q\n", name)
	return nil
}
