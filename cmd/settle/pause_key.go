package main

import (
	"context"
	"slices"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/sqlq/control"
)

// This file pauses and resumes one key, job type or header value of queues.

// keyFlags returns the flags that select one value for a command, followed by more.
func keyFlags(verb string, more ...cli.Flag) []cli.Flag {
	return append([]cli.Flag{
		&cli.StringFlag{Name: "by", Usage: "the `FIELD` that has the value of -key: key, type or header:NAME"},
		&cli.StringFlag{Name: "key", Usage: "with -by: " + verb + " only the jobs with this `VALUE`"},
	}, more...)
}

// keyPauseOf returns the value that -by and -key select. Its Key is empty if they select the whole queue.
func keyPauseOf(cmd *cli.Command) (control.KeyPause, error) {
	l, err := limitOf(cmd)
	if err == nil && l.By != control.ByQueue && l.Key == "" {
		err = usageErrorf("-by needs -key, as in -by header:tenant -key acme; omit both for the whole queue")
	}
	return control.KeyPause{By: l.By, Key: l.Key}, err
}

// pauseKey is `settle pause` with -key. A positive duration replaces p.Until.
func (s *shell) pauseKey(ctx context.Context, p control.KeyPause, duration time.Duration) error {
	if err := s.confirmOuterSpaces(p.Key, "pause"); err != nil {
		return err
	}
	return s.withQueues(ctx, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		if duration > 0 {
			p.Until = time.Now().Add(duration)
		}
		q.KeyPauses = append(withoutPause(q.KeyPauses, p), p)
		return s.applyControl(q, "paused "+p.String(), func() error { return limitFlags.Reword(ctl.ReplaceKeyPause(ctx, control.Exactly(q.Name), p)) })
	})
}

// resumeKey is `settle resume` with -key.
func (s *shell) resumeKey(ctx context.Context, p control.KeyPause) error {
	return s.withQueues(ctx, func(ctx context.Context, ctl *control.Control, q control.Queue) error {
		others := withoutPause(q.KeyPauses, p)
		done := "resumed " + p.Scope()
		if len(others) == len(q.KeyPauses) {
			done = p.Scope() + " is not paused"
		}
		if q.Paused {
			done += "; the whole queue stays paused " + pauseText(q)
		}
		q.KeyPauses = others
		return s.applyControl(q, done, func() error { return limitFlags.Reword(ctl.ResumeKey(ctx, control.Exactly(q.Name), p.By, p.Key)) })
	})
}

// withoutPause returns a copy of all without the pause that has the By and Key of p.
func withoutPause(all []control.KeyPause, p control.KeyPause) []control.KeyPause {
	return slices.DeleteFunc(slices.Clone(all), func(other control.KeyPause) bool { return other.By == p.By && other.Key == p.Key })
}

// keyPausesText counts the paused values of a queue. It is empty if there are none.
func keyPausesText(q control.Queue) string {
	if len(q.KeyPauses) == 0 {
		return ""
	}
	return count(len(q.KeyPauses), "value", "values")
}

// keyPausesJSON returns the JSON form of a queue's paused values.
func keyPausesJSON(q control.Queue) []map[string]any {
	all := make([]map[string]any, len(q.KeyPauses))
	for i, p := range q.KeyPauses {
		all[i] = map[string]any{"by": p.By, "key": p.Key, "until": utc(p.Until)}
	}
	return all
}
