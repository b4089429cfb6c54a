package settletest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/testkit/memtest"
)

// mutants lists sources with one bug each. A row has the rule that must fail, a description of the
// bug, which names the subtest, and a substring that the failure message must contain.
var mutants = []struct {
	rule   Rule
	bug    string
	want   string
	mutant mutant
}{
	{RuleAck, "acks are forgotten", "20 messages are in the queue, and 0 should be", ignores(settle.ActionAck)},
	{RuleAck, "the first ack brings the message again", "", retriesFirst},
	{RuleDrop, "drops are forgotten", "20 messages are in the queue, and 0 should be", ignores(settle.ActionDrop)},
	{RuleDrop, "a drop is a retry at first", "", retriesFirst},
	{RuleRetry, "retries are lost", "after two retries", losesRetries},
	{RuleRetry, "each delivery has another ID", "came with the ID", mutant{arrive: func(_ *mutated, d *settle.Delivery) {
		d.ID = fmt.Sprintf("%p", d)
	}}},
	{RuleRetry, "a retry makes a second copy", "", copiesRetries},
	{RuleNoOutcome, "retries are lost", "after its handler failed once", losesRetries},
	{RuleBodies, "a body is made text", "handled as", mutant{arrive: func(_ *mutated, d *settle.Delivery) {
		d.Body = []byte(strings.ToValidUTF8(string(d.Body), "?"))
	}}},
	{RuleBodies, "a dead letter's body is made text", "dead-lettered as", deadCopies(1, func(d *settle.Delivery) settle.Message {
		return settle.Message{Body: []byte(strings.ToValidUTF8(string(d.Body), "?"))}
	})},
	{RuleHeaders, "header names are made lower case", `lacks the header "Mixed-Case"`, mutant{arrive: func(_ *mutated, d *settle.Delivery) {
		lower := make(settle.Headers)
		for k, v := range d.Headers {
			lower[strings.ToLower(k)] = v
		}
		d.Headers = lower
	}}},
	{RuleHeaders, "a retry cuts values short", `has the header "x-trace"`, mutant{arrive: func(_ *mutated, d *settle.Delivery) {
		if d.Attempt > 1 && d.Headers != nil {
			d.Headers = d.Headers.Clone()
			d.Headers["x-trace"] = "00"
		}
	}}},
	{RuleHeaders, "a retry has no type", `the type ""`, mutant{arrive: func(_ *mutated, d *settle.Delivery) {
		if d.Attempt > 1 {
			d.Type = ""
		}
	}}},
	{RuleDeadLetter, "dead letters are lost", "the dead letters are []", losesDeadLetters},
	{RuleDeadLetter, "dead letters are made twice", `["first" "first" "second" "second"]`, deadCopies(2, copyMessage)},
	{RuleDeadLetter, "the original stays", "messages are in the queue, and 0 should be", mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		for i := range batch {
			if batch[i].Verdict.Action == settle.ActionDeadLetter {
				m.publish(mutantDead, copyMessage(batch[i].Delivery))
				continue
			}
			m.Consumer.Settle(ctx, batch[i:i+1])
		}
	}}},
	{RuleDeadLetterHeaders, "dead letters have no headers", "lacks the header", deadCopies(1, func(d *settle.Delivery) settle.Message {
		return settle.Message{Body: d.Body}
	})},
	{RuleDeadLetterNowhere, "without a dead letter it is released", "times, and should be 1 time", releasesDeadLetters},
	{RuleDeadLetterNowhere, "without a dead letter it is dropped", "0 messages are in the queue, and 1 should be", losesDeadLetters},
	{RuleAttempt, "retries are not counted", "with the attempts [1 1 1 1 1]", neverCounts},
	{RuleAttempt, "the first attempt is 0", "and the first is 1", countsFromZero},
	{RuleFinal, "the attempt is one too high", "delivery 2 has Final true", countsFromTwo},
	{RuleCap, "retries are not counted", "at the attempt limit of 3", neverCounts},
	{RuleCap, "the attempt is one too high", "handled 2 times, and should be 3 times", countsFromTwo},
	{RuleCap, "dead letters are lost", "the dead letters are []", losesDeadLetters},
	{RuleCapOne, "the first delivery is not counted", "handled 2 times, and should be 1 time", countsFromZero},
	{RulePastCap, "the attempt never passes the cap", "handled 1 time, and should be 0 times", changeAttempt(func(m *mutated, n int) int {
		return min(n, max(m.registration.MaxAttempts, 1))
	})},
	{RuleCapNowhere, "without a dead letter it is released", "times, and should be 2 times", releasesDeadLetters},
	{RuleRefuse, "the refusal has no fix", "has no Fix", mutant{open: func(m *mutated, _ context.Context, _ settle.Registration) (settle.Consumer, error) {
		return nil, &settle.ConfigError{Source: m.Name(), Setting: "MaxAttempts", Reason: "no"}
	}}},
	{RuleRefuse, "nothing is refused", "Run does not return", mutant{open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
		r.DeadLetter = mutantDead
		return m.openReal(ctx, r)
	}}},
	{RuleDelay, "the broker comes early", "and 50ms was asked", mutant{delay: settle.DelayBySource, verdict: func(_ *mutated, s *settle.Settlement) {
		s.Verdict.Delay /= 2
	}}},
	{RuleDelay, "what the broker delays is not counted", "with the attempts [1 1 1]", mutant{delay: settle.DelayBySource, arrive: neverCounts.arrive}},
	{RuleDelay, "what the broker delays is lost", "after two delays", mutant{delay: settle.DelayBySource, verdict: losesRetries.verdict}},
	{RuleDelayCap, "dead letters are lost", "the dead letters are []", losesDeadLetters},
	{RuleDelayTooLong, "what cannot be delayed is lost", "was not redelivered immediately", mutant{delay: settle.NoDelay, verdict: losesRetries.verdict}},
	{RuleDelayTooLong, "the end of a long delay is forgotten", "the delivery has the Due", mutant{longest: time.Hour, verdict: func(_ *mutated, s *settle.Settlement) {
		s.Verdict.Due = time.Time{}
	}}},
	{RuleSnooze, "a snooze is a retry", "and should be 4 times", snoozesAreRetries},
	{RuleSnooze, "the broker comes early", "and 50ms was asked", mutant{delay: settle.DelayBySource, verdict: func(_ *mutated, s *settle.Settlement) {
		s.Verdict.Delay /= 4
	}}},
	{RuleSnoozeCount, "a deferral counts", "Delivery.Snoozes was [0 1 2 2 3]", mutant{verdict: func(_ *mutated, s *settle.Settlement) {
		s.Verdict.Deferred = false
	}}},
	{RuleSnoozeCount, "a snooze is a retry", "the attempts were [1 2 3 4 5]", snoozesAreRetries},
	{RuleSnoozeRestart, "a snooze is a retry", "with the attempts [1 2]", snoozesAreRetries},
	{RuleExpires, "a retry forgets when the message expires", "and should be 1 time", mutant{arrive: func(_ *mutated, d *settle.Delivery) {
		if d.Attempt > 1 {
			d.Expires = time.Time{}
		}
	}}},
	{RuleExpires, "what is redriven expires", "was not redelivered", mutant{arrive: func(_ *mutated, d *settle.Delivery) {
		if d.Expires.IsZero() && d.Attempt == 1 && strings.HasPrefix(nameOf(d.Body), "for ") {
			d.Expires = time.Now()
		}
	}}},
	{RulePublisher, "Delay is ignored", `handled "long delay"`, changeMessage(func(msg *settle.Message) { msg.Delay = 0 })},
	{RulePublisher, "a delayed message is lost", `accepted ["short delay" "last"]`, losesDelayed(0)},
	{RulePublisher, "a message with a long delay is lost", "0 messages are in the queue, and 1 should be", losesDelayed(time.Minute)},
	{RulePublisher, "Unique is ignored", `handled "Key: duplicate"`, changeMessage(func(msg *settle.Message) { msg.Unique = settle.Unique{} })},
	{RulePublisher, "Unique.For is ignored", `handled "For: after the ack"`, changeMessage(func(msg *settle.Message) { msg.Unique.For = 0 })},
	{RulePublisher, "Unique.Tell is ignored", `publishing "Tell: duplicate" returned <nil>`, changeMessage(func(msg *settle.Message) { msg.Unique.Tell = false })},
	{RulePublisher, "Unique.Scope is ignored", `"Scope: during a run"`, changeMessage(func(msg *settle.Message) { msg.Unique.Scope = settle.UniqueUntilDone })},
	{RulePublisher, "Unique.Replace is ignored", `handled "Replace: first"`, changeMessage(func(msg *settle.Message) { msg.Unique.Replace = false })},
	{RulePublisher, "a key is never freed", `accepted ["Key: after the ack"`, changeMessage(func(msg *settle.Message) {
		if msg.Unique.Key == "Key" {
			msg.Unique.For = time.Hour
		}
	})},
	{RulePublisher, "a rejection is not permanent", "mark a rejection with settle.Permanent", rejectsOptions(errors.New("not supported"))},
	{RulePublisher, "a rejected message is published", `only ["last"] should have been delivered`, mutant{enqueue: func(m *mutated, ctx context.Context, msg settle.Message) error {
		if msg.Delay == 0 {
			return m.queue.Publish(ctx, msg)
		}
		m.publish(mutantQueue, settle.Message{Body: msg.Body})
		return errUnsupported
	}}},
	{RulePublisher, "every message is rejected", "has only a body", mutant{enqueue: func(*mutated, context.Context, settle.Message) error { return errUnsupported }}},
	{RuleBatch, "the first outcome settles all", "", mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		for i := range batch {
			batch[i].Verdict = batch[0].Verdict
		}
		m.Consumer.Settle(ctx, batch)
	}}},
	{RuleBatchLength, "retries are lost", "after its batch failed", losesRetries},
	{RuleBatchPanic, "retries are lost", "after its batch failed", losesRetries},
	{RulePanic, "retries are lost", "after its handler failed once", losesRetries},
	{RuleGoexit, "retries are lost", "after its handler failed once", losesRetries},
	{RuleTimeout, "acks are forgotten", "1 messages are in the queue, and 0 should be", ignores(settle.ActionAck)},
	{RuleOneSettlement, "an ack makes a second copy", "", copiesOneAck},
	{RuleOneSettlement, "retries are lost", "messages have ended", losesRetries},
	{RuleTwoConsumers, "an ack makes a second copy", "", copiesOneAck},
	{RuleWorkers, "one delivery at a time", "not 8 handlers run concurrently", oneByOne},
	{RulePrefetch, "one delivery at a time", "5 deliveries are not in flight", oneByOne},
	{RuleSlowHandler, "one delivery at a time", "the others do not go on", oneByOne},
	{RuleLease, "a late ack is rejected", "failed with settle: lease lost", rejectsLateAcks},
	{RuleLanes, "one delivery at a time", "the other lanes do not go on", oneByOne},
	{RuleDrainInFlight, "Stop gives back what is in flight", "was not settled", mutant{stop: func(m *mutated, ctx context.Context) error {
		return m.Consumer.Close(ctx)
	}}},
	{RuleDrainUnstarted, "what is released is lost", "0 messages are in the queue, and 9 should be", losesReleases},
	{RuleDrainHolds, "retries are lost", "0 messages are in the queue, and 1 should be", losesRetries},
	{RuleDrainHolds, "what the broker delays comes early", "was asked", mutant{delay: settle.DelayBySource, verdict: func(_ *mutated, s *settle.Settlement) {
		s.Verdict.Delay /= 2
	}}},
	{RuleDrainOverstay, "what is released is lost", "0 messages are in the queue, and 2 should be", losesReleases},
	{RulePause, "what is released is lost", "another consumer did not get the messages that the paused one had not handled", losesReleases},
	{RulePause, "there is one session at a time", "the others did not come while a handler from before the pause ran", mutant{
		open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
			if m.unsettled.Load() > 0 {
				return nil, errors.New("busy")
			}
			return m.openReal(ctx, r)
		},
	}},
	{RulePauseSever, "there is no second session", "after Resume", noSecondSession},
	{RuleRestarts, "releases count", "no message was delivered after", countsReleases},
	{RuleRestarts, "released messages are lost", "restart", losesReleases},
	{RuleHandover, "Stop passes the queue on", "2 handlers ran concurrently", mutant{stop: func(m *mutated, ctx context.Context) error {
		m.resign()
		return m.Consumer.Stop(ctx)
	}}},
	{RuleHandover, "released messages go to the end", "handled in the order", mutant{verdict: func(m *mutated, s *settle.Settlement) {
		if s.Verdict.Action == settle.ActionRelease {
			s.Verdict.Action = settle.ActionAck
			m.publish(mutantQueue, copyMessage(s.Delivery))
		}
	}}},
	{RuleShutdownTwice, "Close hangs", "Shutdown returned context deadline exceeded", hangsOnClose},
	{RuleSever, "what is lost settles with nil", "the source settled a delivery that was lost", settlesStale},
	{RuleSever, "a lost session is not told", "not every message was acknowledged after the session was lost", mutant{open: hidesSessionLoss.open, receive: hidesSessionLoss.receive, settled: settlesStale.settled}},
	{RuleSeverContext, "a lost session is not told", "(with room for more)", hidesSessionLoss},
	{RuleSeverContext, "a lost session is told by Receive alone", "(with a full prefetch)", omitsLossNotice},
	{RuleSeverAttempt, "a new session counts from 1", "the attempts of the message were [1 2 3 1]", changeAttempt(func(m *mutated, n int) int {
		if m.sessions.Load() > 1 {
			return 1
		}
		return n
	})},
	{RuleReopen, "there is no second session", "after the session was lost 1 time", noSecondSession},
	{RuleCrashes, "no crash is counted", "after a crash Delivery.Crashes is 0", changeCrashes(func(int) int { return 0 })},
	{RuleCrashes, "StoreCrashes stores nothing", "after StoreCrashes and a crash Delivery.Crashes is 1", storesNoCrashes},
	{RuleCrashes, "the count stops at 2", "is 2, and should be at least 3", changeCrashes(func(n int) int { return min(n, 2) })},
	{RuleCrashes, "one crash counts as three", "is 3, and should be at most 2", changeCrashes(func(n int) int { return 3 * n })},
	{RuleCrashes, "StoreCrashes fails", "StoreCrashes returned busy", mutant{store: func(*mutated, context.Context, *settle.Delivery, int) error {
		return errors.New("busy")
	}}},
	{RuleCrashes, "a crash spends an attempt", "has attempt 2, and should still have 1", mutant{arrive: func(_ *mutated, d *settle.Delivery) {
		d.Attempt += d.Crashes
	}}},
	{RuleCrashes, "a release resets the count", "and a release Delivery.Crashes is 0", countsReleases},
	{RuleCrashes, "a release keeps the raised count", "and a release Delivery.Crashes is 5", mutant{verdict: func(_ *mutated, s *settle.Settlement) {
		s.Delivery.Crashes++
	}}},
	{RuleCrashes, "a deferral resets the count", "and a deferral Delivery.Crashes is 0", mutant{verdict: func(_ *mutated, s *settle.Settlement) {
		s.Verdict.Deferred = false
	}}},
	{RuleCrashes, "a retry keeps the count", "and a retry Delivery.Crashes is 4", replaceAction(settle.ActionRetry, settle.ActionRelease)},
	{RuleRefusedAck, "a refusal is told as an outage", "no NoticeRefused reports it", onRefusal(func(_ *mutated, s *settle.Settlement) {
		s.Err = errors.New("busy")
	})},
	{RuleRefusedAck, "a refusal is told as a lost lease", "and yet it was settled", onRefusal(func(m *mutated, s *settle.Settlement) {
		m.settleInstead(s, settle.ActionRetry)
		s.Err = settle.ErrLeaseLost
	})},
	{RuleRefusedAck, "it is put off without a pause", "and it was handled", requeuesRejected},
	{RuleRefusedRetry, "it is put off without a pause", "and it was handled", requeuesRejected},
	{RuleRefusedRetry, "what is refused is dropped", "and it does not end", dropsRejected},
	{RuleRefusedDeadLetter, "what is refused is dropped", "and yet it was settled", dropsRejected},
	{RuleRefusedReceive, "it stops the queue", "not every other message was acknowledged", mutant{open: interceptRefusals(func(m *mutated, n settle.Notice) {
		m.once.Store(true)
	}).open, receive: func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error) {
		if m.once.Load() {
			return 0, errors.New("the first row is refused")
		}
		return m.Consumer.Receive(ctx, buf[:1])
	}}},
	{RuleRefusedReceive, "it is not told", "no NoticeRefused reports it", interceptRefusals(func(*mutated, settle.Notice) {})},
	{RuleRefusedSettle, "one refusal is that of the whole call", "and that of", mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		m.Consumer.Settle(ctx, batch)
		for _, one := range batch {
			for i := range batch {
				batch[i].Err = cmp.Or(one.Err, batch[i].Err)
			}
		}
	}}},
	{RuleRefusedSettle, "the reason has the message in it", "the Reasons are", onRefusal(func(_ *mutated, s *settle.Settlement) {
		s.Err = &settle.RefusedError{Reason: "row " + nameOf(s.Delivery.Body)}
	})},
	{RuleCause, "a long cause is left out", "it should begin with", changeCause(func(text string) string {
		if len(text) > 1000 {
			return ""
		}
		return text
	})},
	{RuleCause, "a cause is cut in a character", "is cut in a character", changeCause(func(text string) string {
		return text[:min(len(text), len(causePrefix)+len(" wide \U0001F69A")-1)]
	})},
	{RuleSetUp, "it is told as an outage", "its state is lost", mutant{open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
		c, err := m.openReal(ctx, r)
		if err != nil {
			return nil, errors.New("busy")
		}
		return c, nil
	}}},
	{RuleSetUp, "there is no second session", "it does not resume", mutant{open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
		if m.sessions.Load() > 0 {
			return nil, &settle.ConfigError{Source: m.Name(), Reason: "no", Fix: "none"}
		}
		return m.openReal(ctx, r)
	}}},
	{RuleOpenEnds, "Open does not look at its context", "Open has not returned", mutant{open: func(m *mutated, _ context.Context, r settle.Registration) (settle.Consumer, error) {
		m.hang()
		return nil, m.over.Err()
	}}},
	{RuleReceiveEnds, "Receive does not look at its context", "Receive has not returned", mutant{receive: func(m *mutated, _ context.Context, buf []*settle.Delivery) (int, error) {
		return m.Consumer.Receive(m.over, buf)
	}}},
	{RuleReceiveEnds, "what came with the end of the context is lost", "its last error is", mutant{receive: func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error) {
		n, err := m.Consumer.Receive(ctx, buf)
		if n > 0 && m.once.CompareAndSwap(false, true) {
			return 0, ctx.Err()
		}
		return n, err
	}}},
	{RuleReceiveRoom, "more is returned than was asked", "Receive returned 2 for a buffer of 1", mutant{receive: func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error) {
		n, err := m.Consumer.Receive(ctx, buf)
		return n + 1, err
	}}},
	{RuleReceiveRoom, "nothing is returned", "Receive brought nothing and no error", mutant{receive: func(*mutated, context.Context, []*settle.Delivery) (int, error) {
		return 0, nil
	}}},
	{RuleReceiveRoom, "a nil is returned", "of them is nil", mutant{receive: func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error) {
		return 1, nil
	}}},
	{RuleReceiveNone, "an empty queue is not told of", "no NoticeReceiving", mutant{open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
		notify := r.Notify
		r.Notify = func(n settle.Notice) {
			if n.Kind != settle.NoticeReceiving {
				notify(n)
			}
		}
		return m.openReal(ctx, r)
	}}},
	{RuleSettleEach, "an error is left as it was", "Settle did not set this error", mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		for i := range batch {
			if batch[i].Verdict.Action != settle.ActionRelease {
				batch[i].Err = nil
				m.Consumer.Settle(ctx, batch[i:i+1])
			}
		}
	}}},
	{RuleSettleEach, "releases count", "after a release message", countsReleases},
	{RuleSettleAgain, "a second settlement returns nil", "after an ack returned <nil>", settlesStale},
	{RuleSettleClosed, "a settlement after Close returns nil", "after Close returned <nil>", settlesStale},
	{RuleSettleForeign, "another session's delivery settles with nil", "of another session's delivery returned <nil>", settlesStale},
	{RuleRelease, "releases are ignored", "Receive brought 0 of 1 message", ignores(settle.ActionRelease)},
	{RuleReleaseFree, "releases count", "has attempt 2 after it was released", countsReleases},
	{RuleStop, "Stop is ignored", "after Stop", mutant{stop: func(*mutated, context.Context) error { return nil }}},
	{RuleStop, "Stop gives back what is in flight", "did not settle after Stop", mutant{stop: func(m *mutated, ctx context.Context) error {
		return errors.Join(m.Consumer.Stop(ctx), m.Consumer.Close(ctx))
	}}},
	{RuleClose, "Close keeps what is unsettled", "Receive brought 1 of 3 messages", mutant{close: func(*mutated, context.Context) error { return nil }}},
	{RuleClose, "Close hangs", "Close has not returned", hangsOnClose},
	{RuleOutOfOrder, "an ack is cumulative", "were unsettled when later messages were acknowledged", mutant{
		arrive: func(m *mutated, d *settle.Delivery) { m.first.CompareAndSwap(nil, d) },
		verdict: func(m *mutated, s *settle.Settlement) {
			if first := m.first.Load(); first != s.Delivery && s.Verdict.Action == settle.ActionAck {
				m.settleInstead(&settle.Settlement{Delivery: first}, settle.ActionAck)
			}
		},
	}},
	{RuleDeadList, "looking takes the letters out", "the dead letters are", mutant{walk: changeAction(func(l *deadletter.Letter, a deadletter.Action) deadletter.Action {
		return deadletter.ActionDelete
	})}},
	{RuleDeadList, "a page begins with the last letter of the one before", "and should be", mutant{walk: func(ctx context.Context, q deadletter.Queue, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
		if after, err := strconv.Atoi(query.After); err == nil && after > 1 {
			query.After = strconv.Itoa(after - 1)
		}
		return q.Walk(ctx, query, visit)
	}}},
	{RuleDeadFilter, "the filter is not looked at", "and 0 should go", mutant{walk: func(ctx context.Context, q deadletter.Queue, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
		query.Filter = deadletter.Filter{IDs: query.IDs}
		return q.Walk(ctx, query, visit)
	}}},
	{RuleDeadRedrive, "the headers of its death stay", `still has the header "x-settle-cause"`, mutant{walk: changeAction(func(l *deadletter.Letter, a deadletter.Action) deadletter.Action {
		l.Message.Headers = l.Message.Headers.Clone()
		l.Message.Headers[settle.HeaderDeadCause] = l.Cause
		return a
	})}},
	{RuleDeadAgain, "it goes on while there are letters", "and 30 were queued", mutant{walk: func(ctx context.Context, q deadletter.Queue, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
		for range 3 {
			if err := q.Walk(ctx, query, visit); err != nil || query.Done == nil {
				return err
			}
			time.Sleep(50 * time.Millisecond)
		}
		return nil
	}}},
	{RuleDeadStopped, "the originals go first", "not every message was redelivered", mutant{walk: func(ctx context.Context, q deadletter.Queue, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
		return q.Walk(context.WithoutCancel(ctx), query, func(l *deadletter.Letter) deadletter.Action {
			a := visit(l)
			if ctx.Err() != nil {
				return deadletter.ActionDelete
			}
			return a
		})
	}}},
	{RuleDeadRefused, "what is refused is gone", "and [] stay", mutant{walk: changeAction(func(l *deadletter.Letter, a deadletter.Action) deadletter.Action {
		if l.To == memtest.Nowhere {
			return deadletter.ActionDelete
		}
		return a
	})}},
	{RuleDeadRefused, "one that is refused ends the walk", "the server rejects 2 of 6", mutant{walk: func(ctx context.Context, q deadletter.Queue, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		notify := query.Tell
		other := query
		other.Done = func(l *deadletter.Letter, err error) {
			notify(l, err)
			if err != nil {
				cancel()
			}
		}
		return q.Walk(ctx, other, visit)
	}}},
	{RuleDepth, "what is unknown is told as 0", "0 in flight", mutant{depth: func(d *settle.Depth) { d.InWork = new(0) }}},
	{RuleDepth, "it tells nothing", "reports no value", mutant{depth: func(d *settle.Depth) { *d = settle.Depth{} }}},
	{RuleGoroutines, "Open leaves a goroutine", "are still there", mutant{open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
		go func() { <-m.after.Done() }()
		return m.openReal(ctx, r)
	}}},
}

// changeAction returns a walk that lets change modify each visited dead letter and replace its
// action.
func changeAction(change func(*deadletter.Letter, deadletter.Action) deadletter.Action) walk {
	return func(ctx context.Context, q deadletter.Queue, query deadletter.Query, visit func(*deadletter.Letter) deadletter.Action) error {
		query.Preview = 0 // a preview is a copy
		return q.Walk(ctx, query, func(l *deadletter.Letter) deadletter.Action { return change(l, visit(l)) })
	}
}

// unbreakable lists the rules that no source can break, because they depend only on the runtime.
var unbreakable = map[Rule]bool{RuleRunOnce: true}

// replaceAction returns a mutant that settles with the action to whenever from is requested.
func replaceAction(from, to settle.Action) mutant {
	return mutant{verdict: func(_ *mutated, s *settle.Settlement) {
		if s.Verdict.Action == from {
			s.Verdict.Action = to
		}
	}}
}

// paced makes every tenth Receive of a mutant take time, because an endless redelivery loop would stop
// the fake clock. The first redeliveries take no time, so they precede the next poll of the case.
func paced(b mutant) mutant {
	b.receive = func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error) {
		if m.receives.Add(1)%10 == 0 {
			time.Sleep(10 * time.Millisecond)
		}
		return m.Consumer.Receive(ctx, buf)
	}
	return b
}

// ignores returns a mutant that reports success for the action a without applying it.
func ignores(a settle.Action) mutant {
	return mutant{settle: func(m *mutated, ctx context.Context, batch []settle.Settlement) {
		for i := range batch {
			batch[i].Err = nil
			if batch[i].Verdict.Action != a {
				m.Consumer.Settle(ctx, batch[i:i+1])
			}
		}
	}}
}

// deadCopies returns a mutant that dead-letters a message by publishing n copies, built by letter,
// and acknowledging the original.
func deadCopies(n int, letter func(*settle.Delivery) settle.Message) mutant {
	return mutant{verdict: func(m *mutated, s *settle.Settlement) {
		if s.Verdict.Action != settle.ActionDeadLetter {
			return
		}
		s.Verdict.Action = settle.ActionAck
		for range n {
			m.publish(mutantDead, letter(s.Delivery))
		}
	}}
}

// onRefusal returns a mutant that calls change for each settlement that the server rejects.
func onRefusal(change func(*mutated, *settle.Settlement)) mutant {
	return mutant{settled: func(m *mutated, s *settle.Settlement) {
		if settle.IsRefused(s.Err) {
			change(m, s)
		}
	}}
}

// settleInstead reports a NoticeRefused for s and settles its delivery with the action a.
func (m *mutated) settleInstead(s *settle.Settlement, a settle.Action) {
	m.registration.Notify(settle.Notice{Kind: settle.NoticeRefused, Delivery: s.Delivery, Err: s.Err})
	m.Consumer.Settle(context.Background(), []settle.Settlement{{Delivery: s.Delivery, Verdict: settle.Verdict{Action: a}}})
}

// interceptRefusals returns a mutant that passes each NoticeRefused to intercept instead of the
// runtime.
func interceptRefusals(intercept func(*mutated, settle.Notice)) mutant {
	return mutant{open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
		notify := r.Notify
		r.Notify = func(n settle.Notice) {
			if n.Kind == settle.NoticeRefused {
				intercept(m, n)
			} else {
				notify(n)
			}
		}
		return m.openReal(ctx, r)
	}}
}

// changeCause returns a mutant that rewrites the text of each cause. An empty result removes the
// cause.
func changeCause(change func(string) string) mutant {
	return mutant{verdict: func(_ *mutated, s *settle.Settlement) {
		if s.Verdict.Cause == nil {
			return
		}
		text := change(s.Verdict.Cause.Error())
		s.Verdict.Cause = nil
		if text != "" {
			s.Verdict.Cause = errors.New(text)
		}
	}}
}

// copyMessage returns a message with the body and headers of d.
func copyMessage(d *settle.Delivery) settle.Message {
	return settle.Message{Body: d.Body, Headers: d.Headers}
}

// changeAttempt returns a mutant that rewrites the attempt number of each delivery.
func changeAttempt(change func(m *mutated, attempt int) int) mutant {
	return mutant{arrive: func(m *mutated, d *settle.Delivery) { d.Attempt = change(m, d.Attempt) }}
}

var (
	losesRetries        = replaceAction(settle.ActionRetry, settle.ActionAck)
	countsReleases      = replaceAction(settle.ActionRelease, settle.ActionRetry)
	losesReleases       = replaceAction(settle.ActionRelease, settle.ActionAck)
	losesDeadLetters    = replaceAction(settle.ActionDeadLetter, settle.ActionAck)
	releasesDeadLetters = paced(replaceAction(settle.ActionDeadLetter, settle.ActionRelease))

	neverCounts    = paced(changeAttempt(func(*mutated, int) int { return 1 }))
	countsFromZero = changeAttempt(func(_ *mutated, n int) int { return n - 1 })
	countsFromTwo  = changeAttempt(func(_ *mutated, n int) int { return n + 1 })

	requeuesRejected = paced(onRefusal(func(m *mutated, s *settle.Settlement) {
		m.settleInstead(s, settle.ActionRelease)
		s.Err = &settle.RefusedError{Reason: "a rule", PutOff: true}
	}))
	dropsRejected = onRefusal(func(m *mutated, s *settle.Settlement) {
		m.settleInstead(s, settle.ActionDrop)
		s.Err = nil
	})

	retriesFirst = mutant{verdict: func(_ *mutated, s *settle.Settlement) {
		if s.Delivery.Attempt == 1 {
			s.Verdict.Action = settle.ActionRetry
		}
	}}
	copiesRetries = mutant{verdict: func(m *mutated, s *settle.Settlement) {
		if s.Verdict.Action == settle.ActionRetry && s.Delivery.Attempt == 1 {
			m.publish(mutantQueue, copyMessage(s.Delivery))
		}
	}}
	copiesOneAck = mutant{verdict: func(m *mutated, s *settle.Settlement) {
		if s.Verdict.Action == settle.ActionAck && m.once.CompareAndSwap(false, true) {
			m.publish(mutantQueue, copyMessage(s.Delivery))
		}
	}}
	settlesStale = mutant{settled: func(_ *mutated, s *settle.Settlement) {
		if isLost(s.Err) {
			s.Err = nil
		}
	}}
	oneByOne = mutant{receive: func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error) {
		for ctx.Err() == nil {
			if m.unsettled.Load() == 0 {
				return m.Consumer.Receive(ctx, buf[:1])
			}
			time.Sleep(time.Millisecond)
		}
		return 0, ctx.Err()
	}}
	// hidesSessionLoss reports a lost session neither by a notice nor by an error from Receive.
	hidesSessionLoss = mutant{
		open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
			notify := r.Notify
			r.Notify = func(n settle.Notice) {
				if n.Kind != settle.NoticeLost {
					notify(n)
				}
			}
			return m.openReal(ctx, r)
		},
		receive: func(m *mutated, ctx context.Context, buf []*settle.Delivery) (int, error) {
			n, err := m.Consumer.Receive(ctx, buf)
			if isLost(err) {
				<-ctx.Done()
				return 0, ctx.Err()
			}
			return n, err
		},
	}
	noSecondSession = mutant{open: func(m *mutated, ctx context.Context, r settle.Registration) (settle.Consumer, error) {
		if m.sessions.Load() > 0 {
			return nil, errors.New("no")
		}
		return m.openReal(ctx, r)
	}}
	// omitsLossNotice reports a lost session only by an error from Receive.
	omitsLossNotice = mutant{open: hidesSessionLoss.open}
	hangsOnClose    = mutant{close: func(m *mutated, _ context.Context) error {
		m.hang()
		return m.Consumer.Close(context.Background())
	}}
)

var snoozesAreRetries = mutant{verdict: func(_ *mutated, s *settle.Settlement) {
	if s.Verdict.Action == settle.ActionSnooze {
		s.Verdict.Action = settle.ActionRetry
	}
}}
