package consume

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq/internal/admission"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// cancelRequests are the pending requests to cancel in-flight messages of a queue. A request is a row
// id, a space and a unique suffix.
type cancelRequests interface {
	// List returns the requests.
	List(ctx context.Context) ([]any, error)
	// Accept accepts a request and reports whether it was still pending.
	Accept(ctx context.Context, request string) (bool, error)
	// Answer records whether the message of an accepted request was dropped.
	Answer(ctx context.Context, request string, dropped bool) error
}

// pollRequests notifies the handlers whose messages have a cancellation request.
func (s *core) pollRequests(ctx context.Context) {
	call, end := database.Admit(ctx, s.queue.DB, admission.Poll, s.queue.Table.Name, database.PingTimeout)
	open, err := s.queue.Requests.List(call)
	end()
	s.checks.requests.Record(ctx, s.reg.Logger, requestsTask, err)
	if err != nil {
		return
	}
	for _, one := range open {
		var request sql.NullString
		if request.Scan(one) != nil {
			continue
		}
		id := request.String[:max(0, strings.LastIndexByte(request.String, ' '))] // the id may contain spaces
		if r, notify := s.inFlight.Request(id, request.String); notify {
			s.reg.Notify(settle.Notice{Kind: settle.NoticeCancelled, Delivery: &r.Delivery, Err: cancelledRow(s.source, r.id)})
		}
	}
}

// requestedDrop is the settlement of a message whose cancellation was requested.
type requestedDrop struct {
	s        *settle.Settlement
	id       any
	accepted string // the request, or empty if it was withdrawn
}

// acceptCancelRequests accepts the requests of messages that are about to be dropped. A message
// whose request was withdrawn is released instead, or dead-lettered if it may start only once.
func (s *core) acceptCancelRequests(ctx context.Context, jobs []job) (drops []requestedDrop) {
	for _, j := range jobs {
		if j.s.Verdict.Action != settle.ActionDrop || !errors.Is(j.s.Verdict.Cause, settle.ErrCancelled) {
			continue
		}
		request := j.row.flight.Request()
		if request == "" {
			continue
		}
		if j.accepted == "" && s.accept(ctx, j.row, request) {
			j.accepted = request
		}
		if j.accepted == "" {
			j.s.Verdict = settle.Verdict{Action: settle.ActionRelease}
			if r := j.row; r.HasLease() && r.Attempt == 1 && r.Final && !s.transactional {
				j.s.Verdict = settle.Verdict{Action: settle.ActionDeadLetter, Cause: settle.ErrInterrupted}
			}
		}
		drops = append(drops, requestedDrop{s: j.s, id: j.row.id, accepted: j.accepted})
	}
	return drops
}

// accept reports whether a request was still pending and is now accepted.
func (s *core) accept(ctx context.Context, r *row, request string) (accepted bool) {
	err := s.withLimit(ctx, s.shareOf(r).limit(1), func(ctx context.Context) (err error) {
		accepted, err = s.queue.Requests.Accept(ctx, request)
		return err
	})
	s.checks.accept.Record(s.background, s.reg.Logger, acceptTask, err)
	return accepted && err == nil
}

// answerCancelRequests reports to Cancel whether the drops of accepted requests took effect. After an
// error that the runtime retries, that is not yet known. A message that was released instead gets an
// error, because it will be redelivered.
func (s *core) answerCancelRequests(drops []requestedDrop) {
	for _, d := range drops {
		dropped := d.s.Err == nil || errors.Is(d.s.Err, settle.ErrCancelled)
		switch {
		case d.accepted == "" && d.s.Err == nil:
			d.s.Err = fmt.Errorf("%s: row %s: the cancel request was withdrawn: %w", s.source, schema.IDText(d.id), settle.ErrLeaseLost)
		case d.accepted != "" && (dropped || errors.Is(d.s.Err, settle.ErrLeaseLost)):
			ctx, cancel := database.Line(s.queue.DB).Limit(s.background, database.PingTimeout)
			err := s.queue.Requests.Answer(ctx, d.accepted, dropped)
			cancel()
			s.checks.accept.Record(s.background, s.reg.Logger, acceptTask, err)
		}
	}
}
