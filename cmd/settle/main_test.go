package main

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

const deadline = 10 * time.Minute

// callResult holds the standard output, standard error and exit code of a command.
type callResult struct {
	out, errs string
	code      int
}

// call runs the command non-interactively, with in as its standard input.
func call(t testing.TB, in string, args ...string) callResult {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	var out, errs bytes.Buffer
	s := &shell{in: io.MultiReader(strings.NewReader(in)), out: &out, errs: &errs} // like a pipe, the input cannot seek
	code := s.run(ctx, append([]string{"settle"}, args...))
	return callResult{out.String(), errs.String(), code}
}

// mustCall runs the command without input, requires exit code 0, and returns the standard output.
func mustCall(t testing.TB, args ...string) string {
	t.Helper()
	a := call(t, "", args...)
	require.Zero(t, a.code, "%v: %s", args, a.errs)
	return a.out
}

// seedDeadLetters publishes one message per reason, and runs a handler that moves each to the queue
// dead. The reason is both the body and the cause. If it starts with "!", the message is retried
// until it reaches MaxAttempts, and the cause omits the "!".
func seedDeadLetters(t testing.TB, source interface {
	settle.Source
	settle.Publisher
}, dead string, reasons ...string,
) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	deadLettered := make(chan struct{}, len(reasons))
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(source, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		reason, retry := strings.CutPrefix(string(d.Body), "!")
		if retry && d.Attempt < 3 {
			return settle.Retry(errors.New(reason))
		}
		deadLettered <- struct{}{}
		if retry {
			return settle.Retry(errors.New(reason))
		}
		return settle.DeadLetter(errors.New(reason))
	}, settle.Options{Workers: 1, MaxAttempts: 3, DeadLetter: dead})
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	require.Eventually(t, func() bool { return rt.Ready() == nil }, deadline, time.Millisecond) // the queues exist once it is ready
	for _, reason := range reasons {
		require.NoError(t, source.Publish(ctx, settle.Message{
			Key: "customer-7", Body: []byte(reason), Headers: settle.Headers{"tenant": "eu"},
			CorrelationID: "request-9", Type: "order.created", ContentType: "text/plain",
		}))
	}
	for range reasons {
		select {
		case <-deadLettered:
		case err := <-done:
			t.Fatal("the runtime stopped early: ", err)
		case <-ctx.Done():
			t.Fatal("timed out waiting for the dead letters")
		}
	}
	require.NoError(t, rt.Shutdown(ctx))
	require.NoError(t, <-done)
}
