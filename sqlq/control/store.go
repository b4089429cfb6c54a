package control

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/sqlq/internal/database"
	"github.com/settlemq/settle/sqlq/internal/driver"
	"github.com/settlemq/settle/sqlq/internal/purgepass"
	"github.com/settlemq/settle/sqlq/internal/schema"
	"github.com/settlemq/settle/sqlq/internal/table"
)

// This file has the SQL. The table holds JSON documents that are changed by compare-and-swap, so no
// lock is held while a process computes, and a frozen process blocks no other. The exception is
// swapAll, whose transaction lasts until the client commits or the server ends it.
//
// A row whose parent is queuesParent is the queueState of one queue, and one under pausesParent has the
// pauses of its keys. Rows under workersParent, historyParent, sourcesParent, usesParent and problemsParent hold
// reports. Any other row is the usageState of one limit and key, and
// its parent is the id of its queue. Names become digests in ids, which compare alike in every collation.

const queuesParent = "queues"

// ErrNoTable reports that the control table does not exist. It is wrapped in a
// [*settle.ConfigError].
var ErrNoTable = errors.New("table does not exist")

var columns = []string{"parent", "id", "revision", "expires_at", "state"}

// store is the table of one Control.
type store struct {
	table.Table
	bound atomic.Pointer[string] // the result of ref
	skew  atomic.Int64           // how far the database's clock was ahead at the last read

	sweepSize purgepass.Sizer
}

// now estimates the database's time without a query.
func (s *store) now() time.Time { return time.Now().Round(0).Add(time.Duration(s.skew.Load())) }

// row is a stored document. Revision 0 means that the row does not exist.
type row struct {
	revision int64
	state    string
}

// change replaces the document that had the revision from. An empty state deletes the row.
type change struct {
	parent, id string
	from       int64
	state      string
	expires    int64 // when the row may be deleted, in microseconds; 0: never
	applied    bool  // set by swap

	renewal *renewal // may be nil
}

func digest(parts ...string) string {
	h := sha256.New()
	for _, p := range parts {
		fmt.Fprintf(h, "%d:%s", len(p), p)
	}
	return hex.EncodeToString(h.Sum(nil)[:16])
}

// text is a string that is stored in ASCII, which every character set holds unchanged.
type text string

func (t text) MarshalText() ([]byte, error) {
	quoted := strconv.AppendQuoteToASCII(nil, string(t))
	return quoted[1 : len(quoted)-1], nil
}

func (t *text) UnmarshalText(stored []byte) error {
	s, err := strconv.Unquote(`"` + string(stored) + `"`)
	*t = text(s)
	return err
}

func (s *store) create() string {
	document := "text"
	if s.DB.Dialect.Name() == "mysql" {
		document = "longtext" // text holds 64 KiB
	}
	return fmt.Sprintf(`CREATE TABLE IF NOT EXISTS %s (
    parent varchar(32) NOT NULL,
    id varchar(32) NOT NULL,
    revision bigint NOT NULL,
    expires_at bigint NOT NULL,
    state %s NOT NULL,
    PRIMARY KEY (parent, id)
)`, s.Ref(), document)
}

// ref returns the table's quoted name, bound to the schema in which the pool first found it. The
// store keeps that binding even if sessions vary, because one poll and one report serve all gates.
func (s *store) ref(ctx context.Context) (string, error) {
	if ref := s.bound.Load(); ref != nil {
		return *ref, nil
	}
	home, err := s.Locate(ctx)
	ref := schema.QuotedName(s.DB.Dialect, home, s.Name)
	if home != "" && s.DB.SessionsVary {
		s.bound.CompareAndSwap(nil, &ref)
	}
	return ref, err
}

// snapshot is the result of a read: rows by id, and the database's time in microseconds.
type snapshot struct {
	rows  map[string]row
	now   int64
	took  time.Duration // the rows may be this much newer than now
	whole bool          // it has all rows of its parent

	pauses map[string]row // of a read of queuesParent: the rows under pausesParent of the same queues
}

// maxIDs is the most rows that one read or swap names.
const maxIDs = 256

// read returns the rows of parent with the given ids, or all of them if there are no ids.
func (s *store) read(ctx context.Context, parent string, ids ...string) (snapshot, error) {
	return s.readOn(ctx, database.Reader(s.DB), parent, ids...)
}

func (s *store) readOn(ctx context.Context, ex driver.Execer, parent string, ids ...string) (snapshot, error) {
	args := schema.Args{"parent": parent}
	condition := ""
	if parent == queuesParent {
		ids = slices.Clone(ids)
		for _, id := range ids {
			ids = append(ids, pausesID(id))
		}
	}
	if len(ids) > 0 {
		// The list is padded to a power of two, which bounds the number of prepared statements.
		names := make([]string, 1<<bits.Len(uint(len(ids)-1)))
		for i := range names {
			name := "id" + strconv.Itoa(i)
			names[i] = ":" + name
			args[name] = ids[min(i, len(ids)-1)]
		}
		condition = " AND id IN (" + strings.Join(names, ", ") + ")"
	}
	snap, err := s.queryOn(ctx, ex, "state", condition, args)
	snap.whole = len(ids) == 0
	return snap, err
}

// readLatest is like read, but sees every commit unless it sets lagging. A consumer that only obeys pauses
// may have just a replica.
func (s *store) readLatest(ctx context.Context, parent string, ids ...string) (snap snapshot, lagging bool, err error) {
	snap, err = s.readOn(ctx, database.PrimaryIfAny(s.DB), parent, ids...)
	if lagging = errors.Is(err, hook.ErrReplica); lagging {
		snap, err = s.readOn(ctx, s.DB.DB, parent, ids...)
	}
	return snap, lagging, err
}

// newRevision is random, so that a row that was deleted and inserted again has a new one.
func newRevision() int64 { return 1 + rand.Int64N(1<<62) }

// revisions is like read for all queues, without their documents.
func (s *store) revisions(ctx context.Context) (snapshot, error) {
	return s.query(ctx, "''", "", schema.Args{"parent": queuesParent})
}

func (s *store) query(ctx context.Context, state, condition string, args schema.Args) (snapshot, error) {
	return s.queryOn(ctx, database.Reader(s.DB), state, condition, args)
}

func (s *store) queryOn(ctx context.Context, ex driver.Execer, state, condition string, args schema.Args) (snapshot, error) {
	snap := snapshot{rows: make(map[string]row)}
	parents := "= :parent"
	if args["parent"] == queuesParent {
		parents = "IN (:parent, '" + pausesParent + "')"
		snap.pauses = make(map[string]row)
	}
	began := time.Now()
	ref, err := s.ref(ctx)
	if err == nil {
		query := fmt.Sprintf("SELECT id, revision, %s FROM %s WHERE parent %s%s UNION ALL SELECT '', %s, ''", state, ref, parents, condition, s.Clock())
		err = s.Query(ctx, ex, query, args, func(rows driver.Rows) error {
			var id string
			var r row
			err := rows.Scan(&id, &r.revision, &r.state)
			switch {
			case id == "":
				snap.now = r.revision
				s.skew.Store(int64(time.Until(time.UnixMicro(snap.now))))
			case snap.pauses != nil && id == pausesID(id):
				snap.pauses[id] = r
			default:
				snap.rows[id] = r
			}
			return err
		})
	}
	snap.took = time.Since(began)
	if err != nil && s.DB.Answered(err) {
		if invalid := cmp.Or(s.Check(ctx)); errors.As(invalid, new(*settle.ConfigError)) {
			err = invalid
		}
	}
	return snap, s.Explain("reading the table", err)
}

// renewHolder is the statement of a [renewal], after the table's name.
const renewHolder = " SET revision = :to, state = REPLACE(state, :old, :new)," +
	" expires_at = CASE WHEN expires_at > :expires THEN expires_at ELSE :expires END" +
	" WHERE parent = :parent AND id = :id AND REPLACE(state, :old, '') <> state"

// swap applies, in one transaction, each change whose row still has the expected revision, or else
// its renewal. After an error it is unknown which were applied.
func (s *store) swap(ctx context.Context, changes []*change) error {
	steps, err := s.steps(ctx, changes)
	if err != nil {
		return err
	}
	pool := s.DB.Durable
	if s.DB.OneWriter && changes[0].parent != queuesParent {
		pool = s.DB.DB // a power failure also ends every process that holds a permit
	}
	return s.Explain("writing the table", s.DB.Batch(ctx, pool, func() []driver.Step { return steps }))
}

var errChanged = errors.New("a row has changed since it was read")

// swapAll applies all changes or none. It returns errChanged if a row no longer has the expected revision.
func (s *store) swapAll(ctx context.Context, changes []*change) error {
	steps, err := s.steps(ctx, changes)
	if err != nil {
		return err
	}
	err = database.CommitLimited(ctx, s.DB, func(tx driver.Execer) error {
		err := tx.Batch(database.StatementContext(ctx, s.DB), steps)
		if err == nil && slices.ContainsFunc(changes, func(c *change) bool { return !c.applied }) {
			return errChanged
		}
		return err
	})
	if errors.Is(err, errChanged) {
		return err
	}
	return s.Explain("writing the table", err)
}

// steps returns the statements of changes, which set applied when they run.
func (s *store) steps(ctx context.Context, changes []*change) ([]driver.Step, error) {
	ref, err := s.ref(ctx)
	if err != nil {
		return nil, s.Explain("locating the table", err)
	}
	slices.SortFunc(changes, func(a, b *change) int { return strings.Compare(a.id, b.id) }) // one lock order
	const unchanged = " WHERE parent = :parent AND id = :id AND revision = :from"
	steps := make([]driver.Step, 0, len(changes))
	add := func(query string, args schema.Args, applied *bool) error {
		args["to"] = newRevision()
		step, err := s.Step(query, args)
		step.Touched = func(n int64) { *applied = n > 0 }
		steps = append(steps, step)
		return err
	}
	for _, c := range changes {
		query := "UPDATE " + ref + " SET revision = :to, expires_at = :expires, state = :state" + unchanged
		switch {
		case c.state == "":
			query = "DELETE FROM " + ref + unchanged
		case c.from == 0:
			query = s.DB.Dialect.InsertNew("INSERT INTO "+ref+" (parent, id, revision, expires_at, state) VALUES (:parent, :id, :to, :expires, :state)", "parent", "id")
		}
		err := add(query, schema.Args{"parent": c.parent, "id": c.id, "from": c.from, "expires": c.expires, "state": c.state}, &c.applied)
		if r := c.renewal; r != nil && err == nil { // it matches nothing if the change has replaced the holder
			err = add("UPDATE "+ref+renewHolder, schema.Args{
				"parent": c.parent, "id": c.id, "expires": r.to.Expires, "old": encodeHolder(r.id, r.from), "new": encodeHolder(r.id, r.to),
			}, &r.applied)
		}
		if err != nil {
			return nil, err
		}
	}
	return steps, nil
}

// sweep deletes expired rows of a queue, which killed processes and refilled buckets leave behind.
func (s *store) sweep(ctx context.Context, queueID string) error {
	snap, err := s.query(ctx, "''", " AND expires_at < "+s.Clock(), schema.Args{"parent": queueID})
	var changes []*change
	for id, r := range snap.rows {
		changes = append(changes, &change{parent: queueID, id: id, from: r.revision})
	}
	for len(changes) > 0 && err == nil {
		part := changes[:s.sweepSize.Rows(min(len(changes), maxIDs))]
		changes = changes[len(part):]
		err = database.Paced(ctx, s.DB, func() error {
			_, err := s.sweepSize.Measure(func() (int64, error) { return int64(len(part)), s.swap(ctx, part) })
			return err
		})
	}
	return err
}
