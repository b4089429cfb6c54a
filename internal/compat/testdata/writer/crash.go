package main

import (
	"context"
	"log"
	"log/slog"
	"os"
	"os/exec"
	"time"

	"github.com/settlemq/settle"
)

// This file lets consumers crash in child processes. ../brokerwriter uses it too.

const (
	victimVariable = "FIXTURE_VICTIM"
	crashExitCode  = 42
)

// victim is the queue on which this process must crash. It is empty in the parent.
var victim = os.Getenv(victimVariable)

// crash runs this program again with the given victim, and waits until it has crashed.
func crash(queue string) {
	cmd := exec.Command(must(os.Executable()), os.Args[1:]...)
	cmd.Env = append(os.Environ(), victimVariable+"="+queue)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() != crashExitCode {
		log.Panicf("the consumer of %s did not crash in its handler: %v\n%s", queue, err, out)
	}
}

func crashOptions(deadLetter string) settle.Options {
	return settle.Options{Workers: 1, MaxAttempts: 5, MaxCrashes: 1, DeadLetter: deadLetter}
}

// exitInHandler consumes src, and ends the process when the first handler starts.
func exitInHandler(src settle.Source, deadLetter string) {
	var rt settle.Runtime
	rt.Handle(src, func(context.Context, *settle.Delivery) settle.Outcome {
		os.Exit(crashExitCode)
		return settle.Ack()
	}, crashOptions(deadLetter))
	log.Panic(rt.Run(ctx))
}

// settleNext applies v to the next message of src, in a session that counts crashes.
func settleNext(src settle.Source, deadLetter string, v settle.Verdict) {
	session := must(src.Open(ctx, settle.Registration{
		Workers: 1, Prefetch: 1, Batch: 1, MaxParked: 10, MaxAttempts: 5, MaxCrashes: 1, DeadLetter: deadLetter,
		Logger: slog.Default(), Notify: func(settle.Notice) {},
	}))
	received := make([]*settle.Delivery, 1)
	must(session.Receive(ctx, received))
	batch := []settle.Settlement{{Delivery: received[0], Verdict: v}}
	session.Settle(ctx, batch)
	check(batch[0].Err)
	check(session.Close(ctx))
}

// deferral is the runtime's verdict for an interrupted message that cannot start yet.
var deferral = settle.Verdict{Action: settle.ActionSnooze, Deferred: true, Delay: 2 * time.Second}
