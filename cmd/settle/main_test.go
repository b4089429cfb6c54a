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

// answer is what a call printed, and its exit code.
type answer struct {
	out, errs string
	code      int
}

// call runs the command as a program does that reads its output.
func call(t testing.TB, in string, args ...string) answer {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	var out, errs bytes.Buffer
	s := &shell{in: io.MultiReader(strings.NewReader(in)), out: &out, errs: &errs} // like a pipe, the input cannot seek
	code := s.run(ctx, append([]string{"settle"}, args...))
	return answer{out.String(), errs.String(), code}
}

// must is call for what goes well. It returns the output.
func must(t testing.TB, args ...string) string {
	t.Helper()
	a := call(t, "", args...)
	require.Zero(t, a.code, "%v: %s", args, a.errs)
	return a.out
}

// bury has a handler make dead letters of messages, each of which has the reason as its body. One that begins with ! is retried up to the cap.
func bury(t testing.TB, source interface {
	settle.Source
	settle.Publisher
}, dead string, reasons ...string,
) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), deadline)
	defer cancel()
	died := make(chan struct{}, len(reasons))
	rt := &settle.Runtime{Logger: slog.New(slog.DiscardHandler)}
	rt.Handle(source, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		reason, again := strings.CutPrefix(string(d.Body), "!")
		if again && d.Attempt < 3 {
			return settle.Retry(errors.New(reason))
		}
		died <- struct{}{}
		if again {
			return settle.Retry(errors.New(reason))
		}
		return settle.DeadLetter(errors.New(reason))
	}, settle.Options{Workers: 1, MaxAttempts: 3, DeadLetter: dead})
	done := make(chan error, 1)
	go func() { done <- rt.Run(ctx) }()
	require.Eventually(t, func() bool { return rt.Ready() == nil }, deadline, time.Millisecond) // its queues are there then
	for _, reason := range reasons {
		require.NoError(t, source.Publish(ctx, settle.Message{
			Key: "customer-7", Body: []byte(reason), Headers: settle.Headers{"tenant": "eu"},
			CorrelationID: "request-9", Type: "order.created", ContentType: "text/plain",
		}))
	}
	for range reasons {
		select {
		case <-died:
		case err := <-done:
			t.Fatal("the runtime ended: ", err)
		case <-ctx.Done():
			t.Fatal("not all died")
		}
	}
	require.NoError(t, rt.Shutdown(ctx))
	require.NoError(t, <-done)
}
