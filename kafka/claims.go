package kafka

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/settlemq/settle/internal/util/backoff"
	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file keeps two processes from redriving or deleting the same dead letter. Kafka has no conditional
// write, so a process first writes a claim to the companion topic, and then reads that topic to its end.
// Of two processes that claim one dead letter, at least one sees the other's claim. It withdraws its own,
// and tries again when the other has ended.

// claimPrefix begins the key of a claim. The rest identifies a Broker, which has one claim at a time.
const claimPrefix = "claim:"

const (
	minClaimPause = 20 * time.Millisecond
	maxClaimPause = time.Second
	// claimTimeouts is the lease of a claim in units of OperationTimeout: one to acquire it, three for the
	// copies, one for the markers, and one for clocks that differ.
	claimTimeouts = 6
)

// claim is a set of dead letters that another Broker is changing.
type claim struct {
	letters map[marker]bool
	expires time.Time
}

// noteClaim applies the record of a claim. Its value is the lease in milliseconds and the keys of the
// markers, separated by spaces. The caller holds the lock.
func (r *removals) noteClaim(record *kgo.Record) {
	key := string(record.Key)
	fields := strings.Fields(string(record.Value))
	if len(fields) == 0 || key == r.claimKey {
		delete(r.claims, key)
		return
	}
	began := record.Timestamp
	if now := time.Now(); began.After(now) {
		began = now
	}
	lease, _ := strconv.ParseInt(fields[0], 10, 64) // an invalid claim has expired
	c := claim{letters: make(map[marker]bool), expires: began.Add(time.Duration(lease) * time.Millisecond)}
	for _, field := range fields[1:] {
		if m, ok := parseMarker([]byte(field)); ok {
			c.letters[m] = true
		}
	}
	r.claims[key] = c
}

// isContested reports whether another Broker claims any of the dead letters that are not removed yet.
// The caller holds the lock.
func (r *removals) isContested(letters []marker) bool {
	for key, c := range r.claims {
		if time.Now().After(c.expires) {
			delete(r.claims, key)
		} else if slices.ContainsFunc(letters, func(m marker) bool { return c.letters[m] && !r.markers[m] }) {
			return true
		}
	}
	return false
}

// withClaim calls change once no other walk is changing any of the dead letters. It holds the lock
// meanwhile, and has read their markers. An error means that change was not called.
func (r *removals) withClaim(ctx context.Context, letters []marker, change func()) error {
	for pause := minClaimPause; ; pause = backoff.Next(pause, maxClaimPause) {
		var won bool
		err := r.with(ctx, func() (err error) {
			if err := r.prepare(ctx); err != nil || r.isContested(letters) {
				return err
			}
			defer r.withdraw(ctx)
			if won, err = r.claim(ctx, letters); won {
				change()
			}
			return err
		})
		if won || err != nil {
			return err
		}
		if !ctxtime.Sleep(ctx, pause+rand.N(pause)) { // both processes may have withdrawn
			return fmt.Errorf("%s: another process is redriving or deleting these dead letters: %w", r.source, context.Cause(ctx))
		}
	}
}

// claim writes the claim of this Broker, and reports whether it is uncontested. The caller holds the lock.
func (r *removals) claim(ctx context.Context, letters []marker) (won bool, err error) {
	timeout := r.broker.config.OperationTimeout
	claiming, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	value := strconv.AppendInt(nil, (claimTimeouts * timeout).Milliseconds(), 10)
	for _, m := range letters {
		value = fmt.Appendf(value, " %s", m.key())
	}
	if err := r.writeClaim(claiming, value); err != nil {
		// The error is not wrapped, because an unconfirmed claim leaves no result unknown.
		return false, cmp.Or(context.Cause(ctx), fmt.Errorf("%s: cannot claim the dead letters: %v", r.source, err))
	}
	if err := r.refresh(claiming, kmsg.ACLOperationRead); err != nil || r.isContested(letters) {
		return false, err
	}
	// The ends of several partitions are not read at one instant. That read may have seen the withdrawal
	// of a claim, and missed the markers that were written before it.
	if r.partitions > 1 {
		err = r.refresh(claiming, kmsg.ACLOperationRead)
	}
	return err == nil, err
}

// withdraw ends the claim of this Broker. If that fails, the claim expires.
func (r *removals) withdraw(ctx context.Context) {
	ctx, cancel := ctxtime.Detach(ctx, r.broker.config.OperationTimeout, time.Second)
	defer cancel()
	if err := r.writeClaim(ctx, nil); err != nil {
		r.broker.logger.Warn("kafka: cannot withdraw a claim on dead letters", "topic", r.topic, "error", err,
			"hint", "other processes wait for these dead letters until the claim expires")
	}
}

func (r *removals) writeClaim(ctx context.Context, value []byte) error {
	return r.broker.produce(ctx, []*kgo.Record{{Topic: r.topic, Key: []byte(r.claimKey), Value: value}})[0]
}
