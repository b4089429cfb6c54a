package backend

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"slices"
	"time"

	"github.com/settlemq/settle"
)

// ScheduledRun identifies the scheduled run that a message stands for.
type ScheduledRun struct {
	// Target is the entry's target. A custom one may turn a run into several jobs, which must not share an ID.
	Target any
	// Name is the same in every process and for every try, and differs from that of any other run.
	Name string
}

type scheduledKey struct{}

// Scheduled marks ctx as that of a scheduler, which accepts that a broker cannot join its transaction.
// runs has an element for each message, or none if the runs have no names.
func Scheduled(ctx context.Context, runs ...ScheduledRun) context.Context {
	return context.WithValue(ctx, scheduledKey{}, runs)
}

// scheduledTimeout limits how long an unavailable broker keeps the scheduler's transaction open.
const scheduledTimeout = 5 * time.Second

// PublishScheduled implements PublishIn. It fails for any caller but a scheduler, because a rollback
// would not take the messages back. All copies of a run get one ID, so that an inbox recognizes them.
func PublishScheduled(ctx context.Context, to JobSource, msgs []settle.Message) error {
	runs, scheduled := ctx.Value(scheduledKey{}).([]ScheduledRun)
	if !scheduled {
		return settle.Permanent(fmt.Errorf("%s: a broker cannot join a database transaction; enqueue through an outbox", to.Name()))
	}
	msgs = slices.Clone(msgs)
	for i := range msgs {
		switch {
		case msgs[i].ID != "":
		case len(runs) == len(msgs) && runs[i].Target == any(to):
			msgs[i].ID = runID(runs[i].Name, to.Place())
		default:
			msgs[i].ID = rand.Text()
		}
	}
	ctx, cancel := context.WithTimeout(ctx, scheduledTimeout)
	defer cancel()
	return to.Publish(ctx, msgs...)
}

// runID returns an ID in the format of rand.Text. Different releases may publish the copies of one run,
// so the result must not change.
func runID(name string, to settle.Place) string {
	const length = 26
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", name, to.Broker, to.Queue))
	return base32.StdEncoding.EncodeToString(sum[:])[:length]
}
