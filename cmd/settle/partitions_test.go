package main

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

func TestKafka_ListsRepairsAndReplaysPartitions(t *testing.T) {
	t.Parallel()
	address, topic, q := onKafka(t)
	partitions := func(command string) callResult {
		return call(t, "", strings.Fields("-url kafka://"+address+" -subscription "+topic+" partitions "+strings.ReplaceAll(command, "TOPIC", topic))...)
	}
	await := func(command, text string) {
		t.Helper()
		require.EventuallyWithT(t, func(t *assert.CollectT) { assert.Regexp(t, text, partitions(command).out) }, deadline, 100*time.Millisecond)
	}
	assert.Contains(t, partitions("list TOPIC").errs, "has no offsets")
	for _, body := range []string{"a", "b", "c", "good"} {
		require.NoError(t, q.Publish(t.Context(), settle.Message{Body: []byte(body)}))
	}
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	sub := rt.Handle(q, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if string(d.Body) == "good" {
			return settle.Ack()
		}
		return settle.RetryAfter(time.Hour, errors.New("timeout"))
	}, settle.Options{Workers: 1})
	done := make(chan error, 1)
	go func() { done <- rt.Run(t.Context()) }()
	t.Cleanup(func() { assert.NoError(t, <-done) })
	await("list TOPIC", ` 0 +0 +4 +3 +3 +\S+ +settle`)
	assert.Contains(t, partitions("skip -yes TOPIC 0:0").errs, "stop or pause")
	require.NoError(t, sub.Pause(t.Context()))
	await("skip -dry-run TOPIC 0:0", "record 0:0 would be skipped")

	before := partitions("list -json TOPIC").out
	for command, code := range map[string]int{
		"skip TOPIC 0:0":                                exitUsage,
		"dead-letter TOPIC 0:0":                         exitUsage,
		"skip -yes TOPIC":                               exitUsage,
		"skip -yes TOPIC 0:0-2":                         exitUsage,
		"skip -yes TOPIC 0:3":                           exitNotFound,
		"replay -yes TOPIC":                             exitUsage,
		"replay -since 0s -skip-earlier TOPIC":          exitUsage,
		"replay -since 0s -skip-earlier -dry-run TOPIC": exitOK,
	} {
		assert.Equal(t, code, partitions(command).code, command)
	}
	require.Equal(t, before, partitions("list -json TOPIC").out)
	listed := partitions("list -n 1 TOPIC")
	assert.Regexp(t, `0:0 +1 +0 +\d{4}-`, listed.out)
	assert.Contains(t, listed.errs, "2 waiting records are not listed")

	assert.Contains(t, partitions("skip -yes -json TOPIC 0:0").out, `"body":"a"`)
	assert.Equal(t, "record 0:1 dead-lettered to "+topic+".dead\n", partitions("dead-letter -yes TOPIC 0:1").out)
	assert.Equal(t, "record 0:2 made due\n", partitions("run TOPIC 0:2").out)
	assert.Contains(t, partitions("list -json TOPIC").out, `"waiting":[{"attempts":1,"due":null,"offset":2,"snoozes":0}]`)
	assert.Regexp(t, ` 0 +2 +0 +3 +0\n`, partitions("replay -since 24h -yes TOPIC").out)
	assert.Contains(t, partitions("list -json TOPIC").out, `"backlog":4`)
}
