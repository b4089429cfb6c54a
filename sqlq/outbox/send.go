package outbox

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/outbox/internal/dispatch"
)

// This file takes a claimed batch through its steps: read the records, publish them and save the
// results.

// record is a claimed record. It belongs to its lane until its result is saved or it moves to the
// unsavedQueue or the dispatcher.
type record struct {
	d          *settle.Delivery // its row in the side table
	id         any
	idText     string
	found      bool // the records table has it
	deleted    bool // it was deleted, and its row in the side table is now deleted too
	marked     bool
	size       int64 // of its body, in bytes
	message    settle.Message
	unreadable error // why it cannot be read

	rejection error // of its mark, by the database
	unsaved   bool  // its result could not be saved yet
	locked    bool  // saving failed because another session has locked its row

	entry   dispatch.Record // zero unless it was passed to the dispatcher
	verdict settle.Verdict  // ActionRelease until the record has a result
}

func (r *record) expired() bool { return !r.d.Expires.IsZero() && !time.Now().Before(r.d.Expires) }

// send sends a batch and reports whether any record made progress. If the records cannot be read, it releases
// them without counting a send, and returns an error.
func (s *session) send(ctx context.Context, ds []*settle.Delivery) (moved bool, err error) {
	records := make([]*record, len(ds))
	var row sqlq.Row
	for i, d := range ds {
		d.As(&row)
		records[i] = &record{d: d, id: row.ID, idText: schema.IDText(row.ID), verdict: settle.Verdict{Action: settle.ActionRelease}}
	}
	if err := s.readAll(ctx, records, false); err != nil {
		s.releaseUnread(ctx, records, err)
		return false, err
	}
	for complete := true; complete && len(records) > 0 && ctx.Err() == nil; {
		chunk := records[:chunkLen(records)]
		if err := s.readLarge(ctx, chunk); err != nil {
			s.releaseUnread(ctx, records, err)
			return moved, err
		}
		moved = moved || slices.ContainsFunc(chunk, func(r *record) bool { return r.found || r.deleted })
		complete = s.sendChunk(ctx, chunk)
		clear(chunk) // frees their bodies
		records = records[len(chunk):]
	}
	s.saveResults(ctx, records)
	return moved, nil
}

const (
	// maxBodies limits the bytes of bodies that a lane holds in memory. One larger body may exceed
	// it.
	maxBodies = 16 << 20
	// smallBody is the largest body that is read with its batch. Larger ones are read with their
	// chunk.
	smallBody = maxBodies / maxBatch
)

// chunkLen returns how many leading records fit into maxBodies, and at least 1.
func chunkLen(records []*record) int {
	n := 1
	size := records[0].size
	for ; n < len(records); n++ {
		if size += records[n].size; size > maxBodies {
			break
		}
	}
	return n
}

// releaseUnread logs a failed read and releases its records.
func (s *session) releaseUnread(ctx context.Context, records []*record, err error) {
	s.Box.log.report(levelOf(err), "reading records failed; retrying", len(records), records[0].idText, err)
	s.saveResults(ctx, records)
	if ctx.Err() == nil {
		s.health.setSending(s.databaseFailure(ctx, err))
	}
}

// readLarge reads the bodies that were too large to be read with their batch.
func (s *session) readLarge(ctx context.Context, records []*record) error {
	var large []*record
	for _, r := range records {
		if r.size > smallBody {
			r.found = false // it may have been deleted since the first read
			large = append(large, r)
		}
	}
	if len(large) == 0 {
		return nil
	}
	return s.readAll(ctx, large, true)
}

// sendChunk sends records whose bodies fit into memory together. It returns false if one of them is still
// unsent, because the next chunk could overtake it.
func (s *session) sendChunk(ctx context.Context, records []*record) (complete bool) {
	var outgoing, decided []*record
	for _, r := range records {
		if s.decide(ctx, r) {
			outgoing = append(outgoing, r)
		} else {
			decided = append(decided, r)
		}
	}
	s.reportFailures(decided)
	s.warnUnmarked(ctx, outgoing)
	finished := s.publish(ctx, outgoing)
	complete = len(finished) == len(outgoing) && !slices.ContainsFunc(finished, func(r *record) bool {
		return r.entry.Verdict.Action != dispatch.Sent && r.entry.Verdict.Action != dispatch.DeadLetter
	})
	s.saveTimed(ctx, append(decided, finished...))
	return complete
}

// readAll reads records, and skips large bodies unless whole is true. If only some records fail, it
// sets their unreadable field. It returns an error if the failure may affect all of them.
func (s *session) readAll(ctx context.Context, records []*record, whole bool) error {
	byID := make(map[string]*record, len(records))
	for _, r := range records {
		byID[r.idText] = r
	}
	call, done := detached(ctx, defaultTimeout)
	defer done()
	db := s.Box.db
	errs := s.Box.operation(ctx, "outbox read").Apart(len(records), func(from, to int) error {
		if err := s.read(call, database.Reader(db), records[from:to], whole, byID); err != nil {
			return err
		}
		return s.confirmEnds(call, records[from:to], whole, byID)
	})
	othersSucceeded := slices.Contains(errs, nil)
	for i, err := range errs {
		switch {
		case err == nil:
		case othersSucceeded && db.Answered(err):
			records[i].found = true
			records[i].unreadable = s.Box.asRefused(err)
		default:
			return err
		}
	}
	var missing []*record
	for _, r := range records {
		if !r.found {
			missing = append(missing, r)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	why, err := s.Box.checkVisibility(call)
	if err != nil {
		return err
	}
	if why == nil {
		return s.dropOrphans(call, missing)
	}
	for _, r := range missing {
		r.found = true
		r.unreadable = why
	}
	return nil
}

// confirmEnds reads those records again on the primary that would end without being sent. An operator may
// have cleared a mark or repaired a record.
func (s *session) confirmEnds(ctx context.Context, records []*record, whole bool, byID map[string]*record) error {
	var ending []*record
	for _, r := range records {
		if r.marked || r.unreadable != nil {
			r.found = false
			r.marked = false
			r.unreadable = nil
			ending = append(ending, r)
		}
	}
	if len(ending) == 0 {
		return nil
	}
	return s.read(ctx, database.Primary(s.Box.db), ending, whole, byID)
}

var errReplicaLag = errors.New("the read went to a lagging replica; route the relay's reads to the primary")

// dropOrphans deletes the side table rows of deleted records. The DELETE checks again that the
// record is missing, because the read may have gone to a lagging replica.
func (s *session) dropOrphans(ctx context.Context, missing []*record) error {
	steps := make([]driver.Step, len(missing))
	for i, r := range missing {
		var err error
		if steps[i], err = s.Box.store.Step(s.t.orphan, schema.Args{"id": r.id}); err != nil {
			return err
		}
		steps[i].Touched = func(n int64) { r.deleted = n > 0 }
	}
	db := s.Box.db
	errs := s.Box.operation(ctx, "outbox delete orphans").Apart(len(missing), func(from, to int) error {
		return db.Batch(ctx, db.DB, func() []driver.Step { return steps[from:to] })
	})
	for i, r := range missing {
		switch err := errs[i]; {
		case err != nil && !db.Answered(err):
			return s.Box.explain("deleting orphaned relay rows", err)
		case err != nil:
			r.found = true
			r.unreadable = s.Box.asRefused(err)
		case !r.deleted:
			s.Box.log.report(slog.LevelWarn, "record not visible yet; retrying", 1, r.idText, errReplicaLag)
		}
	}
	return nil
}

// read reads records with one query.
func (s *session) read(ctx context.Context, ex driver.Execer, records []*record, whole bool, byID map[string]*record) error {
	b := s.Box
	t := s.t.records
	payload := t.Out(schema.RolePayload, "t")
	size := fmt.Sprintf("coalesce(octet_length(%s), 0)", payload)
	if !whole {
		payload = fmt.Sprintf("CASE WHEN %s <= %d THEN %s END", size, smallBody, payload)
	}
	columns := []string{t.Out(schema.RoleID, "t"), t.Out(schema.RoleCause, "t"), payload, size}
	var (
		id            any
		to            sql.NullString
		body, headers []byte
		length        int64
		marked        int
	)
	dest := []any{&id, &to, &body, &length}
	if t.Has(schema.RoleHeaders) {
		columns = append(columns, t.Out(schema.RoleHeaders, "t"))
		dest = append(dest, &headers)
	}
	if !s.t.marksInSide { // a record with a mark in the side table is never claimed
		columns = append(columns, "CASE WHEN "+s.t.isMarked()+" THEN 1 ELSE 0 END")
		dest = append(dest, &marked)
	}
	args := schema.Args{}
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", strings.Join(columns, ", "), t.Ref(), b.among(t, "t", idsOf(records), args))
	err := b.store.Query(ctx, ex, text, args, func(rows driver.Rows) error {
		body = nil
		headers = nil
		if err := rows.Scan(dest...); err != nil {
			return err
		}
		r := byID[schema.IDText(id)]
		if r == nil {
			return fmt.Errorf("unexpected row %s", schema.IDText(id))
		}
		r.found = true
		r.marked = marked > 0
		r.size = length
		r.message = settle.Message{
			ID: r.d.ID, To: to.String, Key: r.d.Key, Body: body, Headers: r.d.Headers, CorrelationID: r.d.CorrelationID, Type: r.d.Type,
			ContentType: r.d.ContentType, ContentEncoding: r.d.ContentEncoding, ReplyTo: r.d.ReplyTo,
		}
		if text, unreadable := r.d.Headers[sqlq.HeaderUnreadable].(string); unreadable { // in the side table
			if _, err := schema.DecodeHeaders([]byte(text)); err != nil {
				r.unreadable = fmt.Errorf("invalid headers: %w", err)
			}
		}
		if len(headers) > 0 {
			if r.message.Headers, r.unreadable = schema.DecodeHeaders(headers); r.unreadable != nil {
				r.unreadable = fmt.Errorf("invalid headers: %w", r.unreadable)
			}
		}
		s.prepareMessage(r)
		return nil
	})
	return b.explain("reading records", err)
}

// prepareMessage restores a message's fields from its headers, and sets the record id header.
func (s *session) prepareMessage(r *record) {
	m := &r.message
	headers := m.Headers.Clone()
	if headers == nil {
		headers = make(settle.Headers, 1)
	}
	m.Headers = headers
	unpack(m)
	delete(headers, s.Box.o.Header) // it may have been copied from another message
	delete(headers, legacyHeader)
	delete(headers, digestHeader)
	delete(headers, senderHeader)
	delete(headers, sendHeader)
	delete(headers, database.OutboxNameHeader)
	if s.Done == OnMark { // with OnConfirm, a consumer would see the relay's mark and skip it
		headers[s.Box.o.Header] = r.idText
		headers[senderHeader] = r.idText + ":" + s.senderName
		if r.d.Attempt > 1 {
			headers[sendHeader] = strconv.Itoa(r.d.Attempt)
		}
		if s.Box.o.Header != DefaultHeader {
			headers[database.OutboxNameHeader] = s.Box.o.Header
		}
		if s.Box.needsDigest(s.t) {
			headers[digestHeader] = s.Box.digestOf(r.idText, m.To, m.Body)
		}
	}
	m.Headers = headers
}

// unpack moves the fields that a record stores in its headers back into m.
func unpack(m *settle.Message) {
	headers := m.Headers
	if p, ok := headers[priorityHeader].(int64); ok {
		m.Priority = int(p)
	}
	delete(headers, priorityHeader)
	switch kind := schema.TakeHeader(headers, emptyBodyHeader); {
	case len(m.Body) > 0: // the header was copied from another message, or an operator has changed the body
	case kind == bodyNil:
		m.Body = nil
	case kind == bodyEmpty:
		m.Body = []byte{}
	}
	schema.Unpack(m)
}

// decide reports whether a record must be published. Otherwise it sets the record's verdict.
func (s *session) decide(ctx context.Context, r *record) bool {
	switch sends := r.d.Attempt - 1; {
	case !r.found && !r.deleted: // it is released
	case r.deleted, r.marked: // if marked, its consumer could not delete its side table row
		r.verdict = settle.Verdict{Action: settle.ActionAck}
	case r.expired():
		r.verdict = settle.Verdict{Action: settle.ActionAck}
		s.Box.o.Logger.Info("outbox: record expired", "outbox", s.Box.name, "record", r.idText, "sends", sends)
		s.Box.emit(Event{Kind: EventExpired, Record: r.idText, Sends: sends})
	case r.unreadable != nil:
		s.deadLetter(r, fmt.Errorf("unreadable record: %w", r.unreadable))
	case sends >= s.MaxSends:
		s.deadLetter(r, s.limitError(ctx, r, sends))
	default:
		return true
	}
	return false
}

// warnUnmarked warns of records that are sent a third time or more without a mark. A consumer that never
// marks receives each record up to MaxSends times.
func (s *session) warnUnmarked(ctx context.Context, records []*record) {
	if s.Done != OnMark {
		return
	}
	var again []*record
	for _, r := range records {
		if r.d.Attempt > 2 {
			again = append(again, r)
		}
	}
	if len(again) > 0 && s.lastError(ctx, again[0]) == "" {
		s.Box.log.report(slog.LevelWarn, "resending unmarked records", len(again), again[0].idText,
			fmt.Errorf("no consumer marked them, so each is sent up to %d times; that is expected while they wait for a retry, and otherwise, add Box.Middleware or Box.MarkIn to it, or set Relay.Done to OnConfirm", s.MaxSends))
	}
}

// limitError returns the dead-letter reason for a record that has reached MaxSends.
func (s *session) limitError(ctx context.Context, r *record, sends int) error {
	if refusal := s.lastError(ctx, r); refusal != "" {
		return fmt.Errorf("failed after %d tries; last error: %s", sends, refusal)
	}
	return fmt.Errorf("not marked after %d sends", sends)
}

// lastError returns the stored error of a record's last try. It returns "" if that try succeeded or
// the error cannot be read.
func (s *session) lastError(ctx context.Context, r *record) (refusal string) {
	side := s.t.side
	args := schema.Args{}
	text := fmt.Sprintf("SELECT coalesce(%s, '') FROM %s AS t WHERE %s", side.Out(schema.RoleCause, "t"), side.Ref(), s.Box.among(side, "t", []any{r.id}, args))
	call, done := detached(ctx, defaultTimeout)
	defer done()
	_ = s.Box.store.Query(call, s.Box.db.DB, text, args, func(rows driver.Rows) error { return rows.Scan(&refusal) })
	return refusal
}
