package outbox

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/schema"
)

// This file is what a relay does with one batch of records: read them, send
// them, and write down what became of each.

// record is one that was claimed.
type record struct {
	d       *settle.Delivery // its row in the side table
	id      any
	text    string // the id as text
	found   bool   // in the table of records
	deleted bool   // from there, and its row in the side table as well
	marked  bool
	size    int64 // of its body, in bytes
	message settle.Message
	broken  error // why it cannot be read

	refusal  error // the publisher's, while it is not known what that is about (see offer), or the database's
	repeated bool  // it was offered again because of others
	later    bool  // it is not offered again now
	shelved  bool  // what became of it cannot be written down yet
	locked   bool  // because somebody else has its row locked

	verdict settle.Verdict // at first: given back
}

// expired reports whether the message is of no more use.
func (r *record) expired() bool { return !r.d.Expires.IsZero() && !time.Now().Before(r.d.Expires) }

// send sends a batch, and reports whether that got anywhere. It returns an error if it is time to wait: the
// broker is away, or the records could not be read. They are given back then, as if they had not been claimed.
func (s *sending) send(ctx context.Context, ds []*settle.Delivery) (moved bool, held error) {
	records := make([]*record, len(ds))
	var row sqlq.Row
	for i, d := range ds {
		d.As(&row)
		records[i] = &record{d: d, id: row.ID, text: schema.IDText(row.ID), verdict: settle.Verdict{Action: settle.ActionRelease}}
	}
	if held = s.readAll(ctx, records, false); held != nil {
		s.unreadable(ctx, records, held)
		return false, held
	}
	for len(records) > 0 && held == nil && ctx.Err() == nil {
		n, some := together(records), false
		some, held = s.sendSome(ctx, records[:n])
		moved = moved || some
		clear(records[:n]) // and with them their bodies
		records = records[n:]
	}
	s.conclude(ctx, records)
	return moved, held
}

const (
	// maxBodies is how many bytes of bodies a lane has in memory, unless one message alone has more.
	maxBodies = 16 << 20
	// smallBody is how large a body may be that is read with its batch. The others are read when their turn comes.
	smallBody = maxBodies / maxBatch
)

// together returns how many of some records are sent together, by the size of their bodies.
func together(records []*record) int {
	n, size := 1, records[0].size
	for ; n < len(records); n++ {
		if size += records[n].size; size > maxBodies {
			break
		}
	}
	return n
}

// unreadable gives records back that cannot be read now.
func (s *sending) unreadable(ctx context.Context, records []*record, err error) {
	s.Box.voice.tell(levelOf(err), "reading records failed; retrying", len(records), records[0].text, err)
	s.conclude(ctx, records)
}

// sendSome sends records whose bodies have room in memory together.
func (s *sending) sendSome(ctx context.Context, records []*record) (moved bool, held error) {
	var large []*record
	for _, r := range records {
		if r.size > smallBody {
			r.found = false // it may be gone by now
			large = append(large, r)
		}
	}
	if len(large) > 0 {
		if err := s.readAll(ctx, large, true); err != nil {
			s.unreadable(ctx, records, err)
			return false, err
		}
	}
	var outgoing []*record
	for _, r := range records {
		if s.decide(ctx, r) {
			outgoing = append(outgoing, r)
		}
	}
	s.remind(ctx, outgoing)
	if held = s.publish(ctx, outgoing); held != nil {
		s.complain(held)
	}
	s.report(records)
	for _, r := range records {
		moved = moved || r.verdict.Action != settle.ActionRelease && r.verdict.Action != putOff
	}
	s.conclude(ctx, records)
	return moved, held
}

// readAll reads records, without large bodies unless whole is true. One that the database does not give is broken; an error says that it gives none.
func (s *sending) readAll(ctx context.Context, records []*record, whole bool) error {
	byID := make(map[string]*record, len(records))
	for _, r := range records {
		byID[r.text] = r
	}
	call, done := detached(ctx, defaultTimeout)
	defer done()
	db := s.Box.db
	errs := db.Apart(len(records), func(from, to int) error { return s.read(call, records[from:to], whole, byID) })
	beside := slices.Contains(errs, nil)
	for i, err := range errs {
		switch {
		case err == nil:
		case beside && db.Answered(err):
			records[i].found, records[i].broken = true, s.Box.refusal(err)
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
	why, err := s.Box.hidden(call)
	if err != nil {
		return err
	}
	if why == nil {
		return s.dropOrphans(call, missing)
	}
	for _, r := range missing {
		r.found, r.broken = true, why
	}
	return nil
}

var errLags = errors.New("the read went to a lagging replica; route the relay's reads to the primary")

// dropOrphans deletes what the side table has of records that were deleted. Whether they were is for a write to find out: a read may have
// been sent to a node of the database that does not have them yet.
func (s *sending) dropOrphans(ctx context.Context, missing []*record) error {
	steps := make([]driver.Step, len(missing))
	for i, r := range missing {
		var err error
		if steps[i], err = s.Box.store.Step(s.t.orphan, schema.Args{"id": r.id}); err != nil {
			return err
		}
		steps[i].Touched = func(n int64) { r.deleted = n > 0 }
	}
	db := s.Box.db
	errs := db.Apart(len(missing), func(from, to int) error {
		return db.Batch(ctx, db.DB, func() []driver.Step { return steps[from:to] })
	})
	for i, r := range missing {
		switch err := errs[i]; {
		case err != nil && !db.Answered(err):
			return s.Box.explain("deleting orphaned relay rows", err)
		case err != nil:
			r.found, r.broken = true, s.Box.refusal(err)
		case !r.deleted:
			s.Box.voice.tell(slog.LevelWarn, "record not visible yet; retrying", 1, r.text, errLags)
		}
	}
	return nil
}

// read reads some records of a batch.
func (s *sending) read(ctx context.Context, records []*record, whole bool, byID map[string]*record) error {
	b, t := s.Box, s.t.records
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
		columns, dest = append(columns, t.Out(schema.RoleHeaders, "t")), append(dest, &headers)
	}
	if !s.t.aside { // else what is marked is not claimed
		columns, dest = append(columns, "CASE WHEN "+s.t.isMarked()+" THEN 1 ELSE 0 END"), append(dest, &marked)
	}
	args := schema.Args{}
	text := fmt.Sprintf("SELECT %s FROM %s AS t WHERE %s", strings.Join(columns, ", "), t.Ref(), b.among(t, "t", idsOf(records), args))
	err := b.store.Query(ctx, b.db.DB, text, args, func(rows driver.Rows) error {
		body, headers = nil, nil
		if err := rows.Scan(dest...); err != nil {
			return err
		}
		r := byID[schema.IDText(id)]
		if r == nil {
			return fmt.Errorf("unexpected row %s", schema.IDText(id))
		}
		r.found, r.marked, r.size = true, marked > 0, length
		r.message = settle.Message{
			To: to.String, Key: r.d.Key, Body: body, Headers: r.d.Headers, CorrelationID: r.d.CorrelationID, Type: r.d.Type, ContentType: r.d.ContentType,
			ContentEncoding: r.d.ContentEncoding, ReplyTo: r.d.ReplyTo,
		}
		if text, unreadable := r.d.Headers[sqlq.HeaderUnreadable].(string); unreadable { // in the side table
			if _, err := schema.DecodeHeaders([]byte(text)); err != nil {
				r.broken = fmt.Errorf("invalid headers: %w", err)
			}
		}
		if len(headers) > 0 {
			if r.message.Headers, r.broken = schema.DecodeHeaders(headers); r.broken != nil {
				r.broken = fmt.Errorf("invalid headers: %w", r.broken)
			}
		}
		s.address(r)
		return nil
	})
	return b.explain("reading records", err)
}

// address gives a message its ids, and what its headers kept for it.
func (s *sending) address(r *record) {
	m := &r.message
	headers := m.Headers.Clone()
	if headers == nil {
		headers = make(settle.Headers, 1)
	}
	m.Headers = headers
	unpack(m)
	m.ID = cmp.Or(m.ID, r.text)
	delete(headers, s.Box.o.Header) // it may have come with another message
	delete(headers, formerHeader)
	if s.Done == OnMark { // else a consumer would find the mark that the confirm makes
		headers[s.Box.o.Header] = r.text
	}
	m.Headers = headers
}

// unpack moves the fields that a record stores in its headers back into m.
func unpack(m *settle.Message) {
	headers := m.Headers
	schema.Unpack(m)
	if p, ok := headers[priorityHeader].(int64); ok {
		m.Priority = int(p)
	}
	delete(headers, priorityHeader)
}

// decide reports whether a record is to be sent, and gives its verdict to one that is not.
func (s *sending) decide(ctx context.Context, r *record) bool {
	switch sends := r.d.Attempt - 1; {
	case !r.found && !r.deleted: // it goes back
	case r.deleted, r.marked: // r.marked: its consumer was not able to delete its row
		r.verdict = settle.Verdict{Action: settle.ActionAck}
	case r.expired():
		r.verdict = settle.Verdict{Action: settle.ActionAck}
		s.standing.forget(r.text)
		s.Box.o.Logger.Info("outbox: record expired", "outbox", s.Box.name, "record", r.text, "sends", sends)
		s.Box.tell(Event{Kind: EventExpired, Record: r.text, Sends: sends})
	case r.broken != nil:
		s.setAside(r, sends, fmt.Errorf("unreadable record: %w", r.broken))
	case sends >= s.MaxSends:
		s.setAside(r, sends, s.tooMany(ctx, r, sends))
	default:
		return true
	}
	return false
}

// remind tells of records that were sent twice and go out again because nobody marks them: a consumer that does not gets each up to MaxSends times.
func (s *sending) remind(ctx context.Context, records []*record) {
	if s.Done != OnMark {
		return
	}
	var again []*record
	for _, r := range records {
		if r.d.Attempt > 2 {
			again = append(again, r)
		}
	}
	if len(again) > 0 && s.refusalOf(ctx, again[0]) == "" {
		s.Box.voice.tell(slog.LevelWarn, "resending unmarked records", len(again), again[0].text,
			fmt.Errorf("no consumer marked them, so each is sent up to %d times; if the consumer is running, add Box.Middleware or Box.MarkIn to it, or set Relay.Done to OnConfirm", s.MaxSends))
	}
}

// tooMany is the reason of a record that has been tried often enough: with its last refusal, if
// there was one.
func (s *sending) tooMany(ctx context.Context, r *record, sends int) error {
	if refusal := s.refusalOf(ctx, r); refusal != "" {
		return fmt.Errorf("failed after %d tries; last error: %s", sends, refusal)
	}
	return fmt.Errorf("not marked after %d sends", sends)
}

// refusalOf returns why a record was not taken the last time; empty if it was, or if that cannot be read.
func (s *sending) refusalOf(ctx context.Context, r *record) (refusal string) {
	side, args := s.t.side, schema.Args{}
	text := fmt.Sprintf("SELECT coalesce(%s, '') FROM %s AS t WHERE %s", side.Out(schema.RoleCause, "t"), side.Ref(), s.Box.among(side, "t", []any{r.id}, args))
	call, done := detached(ctx, defaultTimeout)
	defer done()
	_ = s.Box.store.Query(call, s.Box.db.DB, text, args, func(rows driver.Rows) error { return rows.Scan(&refusal) })
	return refusal
}
