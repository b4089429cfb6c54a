package postgres

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/pgxpool"
)

// connectListener opens a connection for LISTEN with the settings of a pool, which it modifies. It
// removes OnNotification, which would keep notifications from WaitForNotification.
func connectListener(ctx context.Context, pool *pgxpool.Config) (*pgx.Conn, error) {
	if pool.New2Options != nil {
		return connectListener2(ctx, pool)
	}
	config := pool.ConnConfig
	config.BuildContextWatcherHandler = interruptLocally
	if pool.BeforeConnect != nil { // it may supply a short-lived password
		limited, cancel := context.WithTimeout(ctx, callTimeout)
		defer cancel()
		if err := pool.BeforeConnect(limited, config); err != nil {
			return nil, err
		}
	}
	config.OnNotification = nil
	// The timeout is per host. An unresponsive first host would use up a deadline for all.
	config.ConnectTimeout = min(cmp.Or(config.ConnectTimeout, callTimeout), callTimeout)
	return pgx.ConnectConfig(ctx, config)
}

// connectListener2 is connectListener for a pool of pgxpool.New2, whose configuration makes
// pgx.ConnectConfig panic.
func connectListener2(ctx context.Context, pool *pgxpool.Config) (*pgx.Conn, error) {
	options := *pool.ConnConfig.Connect2Options
	options.BuildContextWatcherHandler = interruptLocally
	options.OnNotification = nil
	timeout := 2 * time.Minute // the default of New2, for all hosts together
	if given := pool.New2Options.ConnectTimeout; given != nil && *given > 0 {
		timeout = *given
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return pgx.Connect2(ctx, pool.ConnConfig.Connect2String, options)
}

// interruptLocally interrupts WaitForNotification without a cancel request, because no query is running.
func interruptLocally(c *pgconn.PgConn) ctxwatch.Handler {
	return &pgconn.DeadlineContextWatcherHandler{Conn: c.Conn()}
}
