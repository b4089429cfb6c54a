package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

func init() {
	features = append(features, writeCrashCounts, writeRepeatedSteps)
	if victim != "" {
		child = func() { exitInHandler(shortLease(victim), "killers") }
	}
}

func shortLease(name string) queue {
	table := sqlq.Jobs("tasks", name)
	table.Form = sqlq.Lease{For: 5 * time.Second}
	return newQueue(table)
}

// writeCrashCounts leaves a job with each form of the crash note, and one at the limit.
func writeCrashCounts() {
	var queues sync.WaitGroup
	for name, crashes := range map[string]int{"crashed-1": 1, "deferred-1": 1, "deferred-2": 2, "crashed-3": 3, "crashed-4": 4} {
		check(tasks(name).Publish(ctx, message(name)))
		queues.Go(func() {
			for range crashes {
				crash(name)
			}
		})
	}
	queues.Wait()
	settleNext(tasks("deferred-1"), "killers", deferral)
	settleNext(tasks("deferred-2"), "killers", deferral)
}

// writeRepeatedSteps leaves three jobs in nested loops whose iterations repeat their step names. A job's
// argument is the position at which it fails. The queue "repeated-keys" gets the idempotency keys of
// the iteration and the step at that position.
func writeRepeatedSteps() {
	q := tasks("repeated")
	must(task.EnqueueMany(ctx, q, []string{"0/0", "0/1", "1/1"}))
	work(new(settle.Runtime), q, 3, func(ctx context.Context, failAt string, _ *settle.Delivery) settle.Outcome {
		must(job.Step(ctx, "send", func(context.Context) (string, error) { return "notice", nil }))
		_, err := job.Loop(ctx, "customers", 0, func(ctx context.Context, customer int) (int, bool, error) {
			_, err := job.Loop(ctx, "mails", 0, func(ctx context.Context, mail int) (int, bool, error) {
				return mail + 1, mail == 0, sendMail(ctx, fmt.Sprintf("%d/%d", customer, mail), failAt)
			})
			return customer + 1, customer == 0, err
		})
		return settle.RetryAfter(time.Minute, err)
	})
}

func sendMail(iteration context.Context, position, failAt string) error {
	must(job.Step(iteration, "render", func(context.Context) (string, error) { return position, nil }))
	_, err := job.Step(iteration, "send", func(step context.Context) (string, error) {
		if position != failAt {
			return position, nil
		}
		keys := job.IdempotencyKey(iteration) + " " + job.IdempotencyKey(step)
		check(tasks("repeated-keys").Publish(ctx, settle.Message{Key: position, Body: []byte(keys)}))
		return "", errors.New("timeout")
	})
	return err
}
