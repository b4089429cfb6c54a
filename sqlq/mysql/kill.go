package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

// killer ends statements and sessions on the server. Closing the socket would neither end a running
// statement nor free its locks.
//
// A connection id is not a safe target: after a restart or a failover, or behind a proxy, it belongs
// to another session. So each session holds a named lock with a random name, and KILL is aimed at
// the holder of that lock. A session that is gone holds no lock, and KILL then fails.
type killer struct {
	pool    *sql.DB
	running sync.WaitGroup

	cancelTimeout time.Duration // overrides the constant unless zero
}

const (
	killTimeout     = 5 * time.Second
	killWaitTimeout = time.Second
)

var errNoSessionLock = errors.New("mysql: the session cannot be identified")

// send runs KILL CONNECTION or KILL QUERY for a session.
func (k *killer) send(ctx context.Context, scope string, session sessionInfo) error {
	if session.lock == "" {
		return errNoSessionLock
	}
	_, err := k.pool.ExecContext(ctx, fmt.Sprintf("KILL %s IS_USED_LOCK('%s')", scope, session.lock))
	return err
}

// killQuery ends the statement that a session is running.
func (k *killer) killQuery(ctx context.Context, session sessionInfo) error {
	return k.send(ctx, "QUERY", session)
}

// kill ends a session in the background.
func (k *killer) kill(session sessionInfo) {
	k.running.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), killTimeout)
		defer cancel()
		_ = k.send(ctx, "CONNECTION", session) // otherwise the server notices later
	})
}

// killAndWait ends a session and waits until it is gone.
func (k *killer) killAndWait(session sessionInfo) {
	ctx, cancel := context.WithTimeout(context.Background(), killWaitTimeout)
	defer cancel()
	if k.send(ctx, "CONNECTION", session) != nil {
		return
	}
	for {
		var left int
		err := k.pool.QueryRowContext(ctx, fmt.Sprintf("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE ID = %d", session.id)).Scan(&left)
		if err != nil || left == 0 {
			return
		}
		if !ctxtime.Sleep(ctx, 2*time.Millisecond) {
			return
		}
	}
}
