package app_test

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/workflow"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/sqlq"
)

// This file has the signals and messages of TestWorkflows_MatchModel: how the operator sends them, how
// handlers wait for them, and their rules. The rules compare the accepted sends with what the waits have
// returned, and with the dead letters.

// modelSignal is a signal or a message that the operator sends. Its value is unique in its seed.
type modelSignal struct {
	job, value string
	round      string // empty for a message
	after      string // the point that the job must reach first, unless early is set
	early      bool
	sent       bool
}

// acceptedSend is a send that has returned nil. The operator sends in turn.
type acceptedSend struct {
	job, body string
	isMessage bool
}

// raceRounds are the suffixes of the two signals of aRace. Its third case is the mailbox.
var raceRounds = []string{" a", " b"}

// planSignals adds the signals and messages that a node needs. Any wait of its job may receive those messages.
func (c *modelCase) planSignals(n *node, at place) {
	path := at.path(n)
	add := func(value, round, after string) {
		c.signals = append(c.signals, &modelSignal{job: at.job, value: value, round: round, after: after, early: n.early})
	}
	switch n.kind {
	case aSignal:
		add("first for "+path, path, path)
	case aMailbox:
		for i := range n.count + n.surplus {
			add(fmt.Sprint("message ", i, " for ", path), "", path)
		}
	case aRace:
		for turn, i := range n.turns {
			round := ""
			if i < len(raceRounds) {
				round = path + raceRounds[i]
			}
			after := path
			if turn == len(n.turns)-1 {
				after = path + " won"
			}
			add(fmt.Sprint("case ", i, " for ", path), round, after)
		}
	}
}

// sendSignals sends the signals and messages whose time has come.
func (c *modelCase) sendSignals(ctx context.Context) error {
	for _, s := range c.signals {
		var awaited bool
		c.locked(func() { awaited = c.reached[s.after] > 0 })
		id := c.idOf(s.job)
		if s.sent || id == "" || !s.early && !awaited {
			continue
		}
		s.sent = true
		var err error
		if s.round == "" {
			err = c.recordSend(s, strconv.Quote(s.value), chat.Send(ctx, c.queues["main"], id, s.value))
		} else {
			err = c.sendSignal(ctx, s, id)
		}
		if mayBeUnneeded := s.round == "" || strings.HasPrefix(s.round, optionalPrefix); mayBeUnneeded {
			err = unless(err, job.ErrSignalTooLate)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// sendSignal sends one signal. Some follow an undecodable value, and some are repeated with the same or another value.
func (c *modelCase) sendSignal(ctx context.Context, s *modelSignal, id string) error {
	main := c.queues["main"]
	signal := approval.For(s.round)
	if c.random.IntN(4) == 0 {
		body := fmt.Sprintf(`{"round":%q}`, s.round)
		m := settle.Message{To: signalQueue, Key: id, Body: []byte(body), Headers: settle.Headers{workflow.RoundHeader: s.round}}
		if err := c.recordSend(s, body, main.Publish(ctx, m)); err != nil {
			return err
		}
	}
	if err := c.recordSend(s, strconv.Quote(s.value), signal.Send(ctx, main, id, s.value)); err != nil {
		return err
	}
	switch c.random.IntN(3) {
	case 0:
		return signal.Send(ctx, main, id, s.value)
	case 1:
		other := "other than " + s.value
		return unless(c.recordSend(s, strconv.Quote(other), signal.Send(ctx, main, id, other)), job.ErrSignalConflict)
	}
	return nil
}

// recordSend records a send unless it has failed, and returns its error.
func (c *modelCase) recordSend(s *modelSignal, body string, err error) error {
	if err == nil {
		c.locked(func() { c.accepted = append(c.accepted, acceptedSend{s.job, body, s.round == ""}) })
	}
	return err
}

// recordReceipt records the value of a wait, which must be the same in every run.
func (c *modelCase) recordReceipt(wait, value string) {
	body := strconv.Quote(value)
	c.locked(func() {
		earlier, seen := c.received[wait]
		c.expect(!seen || earlier == body, "wait %s has received %s, and then %s", wait, earlier, body)
		c.received[wait] = body
	})
}

// nthWait names one of the waits of a node.
func nthWait(node string, i int) string { return fmt.Sprint(node, " #", i) }

func (c *modelCase) runMailbox(ctx context.Context, n *node, path string) error {
	c.reach(path)
	for i := range n.count {
		value, _, err := chat.Receive(ctx, nthWait(n.name, i), app.Forever)
		if err != nil {
			return err
		}
		c.recordReceipt(nthWait(path, i), value)
	}
	return nil
}

// runRace waits for the first of two signals and a message, and then for each loser.
func (c *modelCase) runRace(ctx context.Context, n *node, path string) error {
	signals := []*job.Signal[string]{approval.For(path + raceRounds[0]), approval.For(path + raceRounds[1])}
	var values [3]*string
	cases := []job.Case{signals[0].Into(&values[0]), signals[1].Into(&values[1]), chat.Into(&values[2])}
	if !n.early { // the signals are sent only after this timeout
		if err := job.First(ctx, n.name+" timeout", time.Millisecond, cases[:2]...); err != nil {
			return err
		}
		c.locked(func() { c.expect(values == [3]*string{}, "race %s has received a signal that nobody has sent", path) })
	}
	c.reach(path)
	if err := job.First(ctx, n.name, app.Forever, cases...); err != nil {
		return err
	}
	for _, value := range values {
		if value != nil { // a second winner counts as a second value of this wait
			c.recordReceipt(path, *value)
		}
	}
	c.reach(path + " won")
	for i, won := range values {
		var value string
		var err error
		switch {
		case won != nil:
			continue
		case i < len(signals):
			value, _, err = signals[i].Await(ctx, days)
		default:
			value, _, err = chat.Receive(ctx, n.name+" loser", days)
		}
		if err != nil {
			return err
		}
		c.recordReceipt(nthWait(path, i), value)
	}
	return nil
}

// signalEnds is what has become of a seed's jobs and their unread signals.
type signalEnds struct {
	succeeded map[string]bool   // by the job's name
	causes    map[string]string // of the dead letters, by their body
}

// awaitSignalEnds waits until only dead and cancelled jobs have unread signals. No job of the seed may be unfinished.
func (c *modelCase) awaitSignalEnds(ctx context.Context) (signalEnds, error) {
	ends := signalEnds{map[string]bool{}, map[string]string{}}
	for name := range c.jobs {
		id := c.idOf(name)
		if id == "" {
			continue
		}
		target, err := c.queues["main"].Get(ctx, id)
		if err != nil {
			return ends, err
		}
		ends.succeeded[name] = target.Final == sqlq.FinalSucceeded
		for {
			unread, err := c.readDeadSignals(ctx, id, ends.causes)
			if err != nil {
				return ends, fmt.Errorf("waiting for the dead letters of job %s: %w", name, err)
			}
			if len(unread) == 0 || target.Final == sqlq.FinalDead || target.Final == sqlq.FinalCancelled {
				break
			}
			// Only an ack hastens the next check of a signal, whose pause may have grown long.
			if !ends.succeeded[name] {
				query := "UPDATE jobs SET retry_after = created_at WHERE processed_at IS NULL AND id IN (" + strings.Join(unread, ", ") + ")"
				if _, err := c.db.DB.Exec(ctx, query); err != nil {
					return ends, err
				}
			}
			c.awaitPoll(ctx)
		}
	}
	return ends, nil
}

// readDeadSignals adds the dead letters of a job's signals to causes, and returns the ids of its unread signals.
func (c *modelCase) readDeadSignals(ctx context.Context, id string, causes map[string]string) (unread []string, err error) {
	ids, err := c.ids(ctx, "SELECT id FROM jobs WHERE queue LIKE 'settle.signal.%' AND msg_key = '"+id+"'")
	if err != nil {
		return nil, err
	}
	for _, id := range ids {
		switch info, err := c.queues["main"].Get(ctx, id); {
		case err != nil:
			return nil, err
		case info.Final == sqlq.FinalDead:
			causes[string(info.Message.Body)] = info.Cause
		case info.Final == "":
			unread = append(unread, id)
		}
	}
	return unread, nil
}

// checkSends checks that each accepted send was received once or is a dead letter with a reason, and that no
// message has overtaken an unread one. A job that has not succeeded may keep its signals. The caller holds
// the mutex.
func (c *modelCase) checkSends(ends signalEnds) {
	receipts := map[string]int{}
	for wait, body := range c.received {
		c.expect(c.turnOf(wait) >= 0, "wait %s has received %s, which nobody has sent", wait, body)
		receipts[body]++
	}
	skipped := map[string]string{} // a dead-lettered message of each job
	for _, s := range c.accepted {
		count := receipts[s.body]
		cause, isDead := ends.causes[s.body]
		c.expect(count <= 1, "%s was received %d times", s.body, count)
		c.expect(count == 0 || !isDead, "%s was received, but is a dead letter: %s", s.body, cause)
		c.expect(count > 0 || cause != "" || !ends.succeeded[s.job], "%s was neither received nor dead-lettered with a reason", s.body)
		if !s.isMessage {
			continue
		}
		c.expect(count == 0 || skipped[s.job] == "", "%s has overtaken %s", s.body, skipped[s.job])
		if isDead {
			skipped[s.job] = s.body
		}
	}
}

// turnOf returns the position among the accepted sends of what a wait has received, or -1.
func (c *modelCase) turnOf(wait string) int {
	return slices.IndexFunc(c.accepted, func(s acceptedSend) bool { return s.body == c.received[wait] })
}

// checkTurns checks that the waits of a node have received messages in the order of their sends, and that the winner of
// a race was sent before its losers. The caller holds the mutex.
func (c *modelCase) checkTurns(n *node, at place) {
	path := at.path(n)
	precedes := func(earlier, later string) {
		c.expect(c.received[later] == "" || c.turnOf(earlier) < c.turnOf(later),
			"%s was received before %s, but sent after it", c.received[earlier], c.received[later])
	}
	switch n.kind {
	case aMailbox:
		for i := 1; i < n.count; i++ {
			precedes(nthWait(path, i-1), nthWait(path, i))
		}
	case aRace:
		for i := range n.turns {
			precedes(path, nthWait(path, i))
		}
	}
}
