package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/internal/ops/controlname"
	"github.com/settlemq/settle/sqlq/control"
)

// This file finds and reads the queues of a broker, for `settle status` and `settle ui`.

const parallelReads = 8

// brokerQueue is a queue on a broker, and the result of reading it.
type brokerQueue struct {
	control.Watched
	named    bool // by an argument, so it must be readable
	recorded bool // in the control table, so its name is not mistyped
	jobs     jobTopics
	depth    settle.Depth
	details  backend.DepthDetails
	err      error
	deadErr  error // why the dead letters could not be counted
}

// readBroker reads the queues with the given names, and those that the control table knows. ctl may
// be nil. With an error, it still returns the queues that it has found.
func readBroker(ctx context.Context, b brokerServer, ctl *control.Control, names []string) ([]brokerQueue, error) {
	recorded, err := recordedSources(ctx, b, ctl)
	var sources []control.Source
	for _, name := range names {
		place, complete := b.placeOf(name)
		i := slices.IndexFunc(recorded, func(s control.Source) bool {
			return s.Place.ControlName() == name || controlname.Default(s.Place) == place.ControlName()
		})
		switch {
		case i >= 0:
			sources = append(sources, recorded[i])
		case !complete:
			return nil, usageErrorf("incomplete queue name %q; on Kafka and Pulsar, write TOPIC/SUBSCRIPTION or add -subscription", name)
		default:
			sources = append(sources, control.Source{Place: place})
		}
	}
	ctx, cancel := context.WithTimeout(ctx, 2*requestTimeout)
	defer cancel()
	sources = append(sources, recorded...)
	further, failed := b.furtherQueues(ctx, sources)
	for _, place := range further {
		sources = append(sources, control.Source{Place: place})
	}
	var queues []brokerQueue
	seen := make(map[string]bool)
	for i, s := range sources {
		if !seen[s.Place.ControlName()] {
			queues = append(queues, brokerQueue{
				Watched: control.Watched{Source: b.source(s.Place), DeadLetter: s.DeadLetter}, named: i < len(names),
				recorded: slices.ContainsFunc(recorded, func(r control.Source) bool { return r.Place == s.Place }),
			})
		}
		seen[s.Place.ControlName()] = true
	}
	slots := make(chan struct{}, parallelReads)
	var reading sync.WaitGroup
	for i := range queues {
		slots <- struct{}{}
		reading.Go(func() {
			queues[i].readWithJobTopics(ctx, b)
			<-slots
		})
	}
	reading.Wait()
	// A missing queue was deleted, or is on another server.
	queues = slices.DeleteFunc(queues, func(q brokerQueue) bool { return q.details.Missing && !q.named })
	return withoutJobTopics(queues), cmp.Or(failed, err)
}

// withoutJobTopics drops the Pulsar retry topics that another queue already counts, unless an
// argument names them.
func withoutJobTopics(queues []brokerQueue) []brokerQueue {
	return slices.DeleteFunc(slices.Clone(queues), func(q brokerQueue) bool {
		p := q.Source.Place()
		return p.Broker == kindPulsar && !q.named && slices.ContainsFunc(queues, func(owner brokerQueue) bool {
			return owner.jobs.consumes(p.Queue) && owner.Source.Place().Subscription == p.Subscription
		})
	})
}

// recordedSources returns the queues of the control table that may be on b. If a worker has recorded
// only the name of a queue, its place is derived from that.
func recordedSources(ctx context.Context, b brokerServer, ctl *control.Control) (found []control.Source, err error) {
	if ctl == nil {
		return nil, nil
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	sources, err := ctl.Sources(ctx)
	if err != nil {
		return nil, err
	}
	known, err := ctl.Queues(ctx)
	for _, q := range known {
		place, complete := b.placeOf(q.Name)
		i := slices.IndexFunc(sources, func(s control.Source) bool { return s.Place.ControlName() == q.Name })
		switch {
		case i >= 0 && sources[i].Place.Broker == place.Broker:
			found = append(found, sources[i])
		case i < 0 && q.Known && complete && !isUnknownGroup(ctx, b, place):
			if place.ControlName() != q.Name {
				place.Control = q.Name
			}
			found = append(found, control.Source{Place: place})
		}
	}
	return found, err
}

// readWithJobTopics reads the queue, and reads it again if it has job topics. In that order, an outage
// costs only one timeout.
func (q *brokerQueue) readWithJobTopics(ctx context.Context, b brokerServer) {
	recorded := q.DeadLetter
	q.read(ctx)
	if q.err == nil && q.details.UnknownGroup && !q.recorded {
		q.err = usageErrorf("%w", backend.UnknownGroup(q.Source.Name()))
	}
	if q.err != nil {
		return
	}
	p := q.Source.Place()
	q.jobs = findJobTopics(ctx, b, p, recorded)
	q.deadErr = cmp.Or(q.deadErr, q.jobs.ambiguity)
	if q.jobs.dead != "" {
		q.Source = q.jobs.source(b, p)
		q.DeadLetter = q.jobs.dead
		q.read(ctx)
	}
}

// read reads the depth. If no dead-letter queue is recorded, it uses QUEUE.dead if that is readable.
func (q *brokerQueue) read(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	dead := cmp.Or(q.DeadLetter, topicsOf(q.Source.Place())[0]+deadSuffix)
	q.depth, q.details, q.err = backend.ReadDepth(ctx, q.Source, dead)
	switch {
	case q.err == nil && q.details.Missing:
		q.err = usageErrorf("%s does not exist; check the name", q.Source.Name())
	case q.err == nil && q.details.DeadHeld:
		q.DeadLetter = dead
	case q.err == nil && q.depth.Dead != nil:
		if q.DeadLetter == "" && *q.depth.Dead == 0 { // the dead letters may be stored elsewhere
			q.depth.Dead = nil
		}
		q.DeadLetter = dead
	case isRejection(q.err) && !q.details.Missing:
		if q.DeadLetter != "" {
			q.deadErr = q.err
		}
		q.DeadLetter = ""
		q.depth, q.details, q.err = backend.ReadDepth(ctx, q.Source, "")
	}
}

// isRejection reports whether err is about a name, a setting or a permission, and not an outage.
func isRejection(err error) bool {
	config, ok := errors.AsType[*settle.ConfigError](err)
	return ok && !config.Transient
}

// topicsOf returns the topics of a subscription, or the name of any other queue.
func topicsOf(p settle.Place) []string {
	if p.Subscription == "" {
		return []string{p.Queue}
	}
	return strings.Split(p.Queue, ",")
}

// brokerFailure returns the error that makes the result of readBroker unreliable. A missing permission
// on some queues is none, unless an argument names them.
func brokerFailure(queues []brokerQueue, discovery error) error {
	anyRead := slices.ContainsFunc(queues, func(q brokerQueue) bool { return q.err == nil })
	for _, q := range append(slices.Clip(queues), brokerQueue{err: discovery}) {
		if q.err != nil && (q.named || !anyRead || !isRejection(q.err)) {
			return q.err
		}
	}
	return nil
}

var errNoBrokerQueues = usageErrorf("no queues could be listed; name them as arguments (QUEUE on RabbitMQ, TOPIC/SUBSCRIPTION on Kafka and Pulsar), " +
	"or set SETTLE_CONTROL_URL or -control-url to the database that has the control table")
