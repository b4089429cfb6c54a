package pooler

import (
	"context"
	"regexp"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// This file imitates a standby with old snapshots of the primary.

var (
	read = regexp.MustCompile(`^\s*(SELECT|WITH)\b`)
	// Like Pgpool-II, the pooler does not balance writes, locks, volatile functions or reads of the catalog.
	unbalanced = regexp.MustCompile(`\b(INSERT|UPDATE|DELETE|SHARE|(FROM|JOIN) pg_\w+|information_schema)\b|` +
		`\b(set_config|clock_timestamp|nextval|GET_LOCK|RELEASE_LOCK|pg_(is_in_recovery|notify|sleep|xact_status|\w*advisory\w*))\(`)
)

// NeedsPrimary reports whether a proxy that balances reads would send a statement of PostgreSQL or MySQL to
// the primary.
func NeedsPrimary(statement string) bool {
	return !read.MatchString(statement) || unbalanced.MatchString(statement)
}

// snapshot is exported by a transaction that stays open.
type snapshot struct {
	id    string
	conn  *pgx.Conn
	users sync.WaitGroup // sessions that have yet to import it
}

type standby struct {
	mu      sync.Mutex // guards current
	current *snapshot  // nil without lag
}

// use returns the id of the current snapshot, which is valid until release is called, or "".
func (s *standby) use() (id string, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil {
		return "", nil
	}
	s.current.users.Add(1)
	return s.current.id, s.current.users.Done
}

// replace makes next, which may be nil, the current snapshot.
func (s *standby) replace(next *snapshot) {
	s.mu.Lock()
	old := s.current
	s.current = next
	s.mu.Unlock()
	if old != nil {
		old.users.Wait()
		_ = old.conn.Close(context.Background())
	}
}

// Lag answers the plain reads outside transactions with data that is one to two times lag old, like
// Pgpool-II with a lagging standby. Call it at most once.
func (p *Pooler) Lag(lag time.Duration) {
	first, err := p.export()
	require.NoError(p.t, err)
	p.standby.replace(first)
	p.running.Go(func() {
		defer p.standby.replace(nil)
		for p.ctx.Err() == nil {
			next, err := p.export()
			if !assert.NoError(p.t, err) {
				return
			}
			ctxtime.Sleep(p.ctx, lag)
			p.standby.replace(next)
		}
	})
}

func (p *Pooler) export() (*snapshot, error) {
	ctx := context.WithoutCancel(p.ctx)
	conn, err := pgx.Connect(ctx, p.upstream.String())
	if err != nil {
		return nil, err
	}
	s := &snapshot{conn: conn}
	if _, err = conn.Exec(ctx, "BEGIN ISOLATION LEVEL REPEATABLE READ"); err == nil {
		err = conn.QueryRow(ctx, "SELECT pg_export_snapshot()").Scan(&s.id)
	}
	if err != nil {
		_ = conn.Close(ctx)
		return nil, err
	}
	return s, nil
}
