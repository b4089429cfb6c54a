package postgres

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/settlemq/settle/internal/util/ctxtime"
)

const (
	// watchInterval is how often the watchdog runs, and how long a server may leave a request
	// unanswered before it is probed.
	watchInterval = 2 * time.Second
	probeTimeout  = 3 * time.Second
)

var errAbandoned = errors.New("the server stopped responding, and another host accepts writes")

// watchdog moves the connections of [Open] away from a server that has frozen or vanished without
// closing them. Otherwise each call would wait for its own timeout, and each new connection for
// connect_timeout.
//
// Silence alone may be a slow query or a pause, which open transactions survive. A server is
// therefore abandoned only if it also ignores a new connection, and another address accepts writes.
type watchdog struct {
	config    *pgconn.Config // for probes; it has the original DialFunc
	onAbandon func(address string)
	stop      context.CancelFunc
	running   sync.WaitGroup

	mu      sync.Mutex // guards servers and their marked fields
	servers map[string]*watchedServer
}

// watchedServer is one resolved address of the DSN.
type watchedServer struct {
	network, address string
	heard            atomic.Bool // it has sent data since the watchdog last ran

	// The following fields are guarded by the watchdog's mutex.
	sockets   map[*watchedSocket]struct{}
	abandoned bool // dials fail immediately
	wanted    bool // a dial has failed for that reason since the watchdog last ran
}

// watchedSocket is a connection to a watchedServer. Conn is nil during the dial.
type watchedSocket struct {
	net.Conn
	watchdog   *watchdog
	server     *watchedServer
	cancelDial context.CancelFunc
	waiting    atomic.Bool // for the response to a dial or a write
	waited     bool        // waiting when the watchdog last ran; guarded by its mutex
}

// startWatchdog watches all connections that are opened with config, until close.
func startWatchdog(config *pgconn.Config, onAbandon func(address string)) *watchdog {
	ctx, stop := context.WithCancel(context.Background())
	w := &watchdog{config: config.Copy(), onAbandon: onAbandon, stop: stop, servers: make(map[string]*watchedServer)}
	w.config.ConnectTimeout = probeTimeout
	w.config.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	config.DialFunc = w.dial
	w.running.Go(func() {
		for ctxtime.Sleep(ctx, watchInterval) {
			w.check(ctx)
		}
	})
	return w
}

func (w *watchdog) close() {
	w.stop()
	w.running.Wait()
}

// check abandons servers that were replaced, and readmits those that respond again.
func (w *watchdog) check(ctx context.Context) {
	silent, wanted := w.survey()
	for _, s := range wanted {
		if w.responds(ctx, s) {
			w.mu.Lock()
			s.abandoned = false
			w.mu.Unlock()
		}
	}
	for _, s := range silent {
		if w.hasReplacement(ctx, s) && !w.responds(ctx, s) && ctx.Err() == nil {
			w.abandon(s)
		}
	}
}

// survey returns the servers that have owed a response since the last call, and the abandoned
// servers that were dialed meanwhile.
func (w *watchdog) survey() (silent, wanted []*watchedServer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for address, s := range w.servers {
		heard := s.heard.Swap(false)
		owes := false
		for c := range s.sockets {
			owes = owes || c.waited
			c.waited = c.waiting.Load()
		}
		switch {
		case s.wanted:
			s.wanted = false
			wanted = append(wanted, s)
		case s.abandoned:
		case owes && !heard:
			silent = append(silent, s)
		case len(s.sockets) == 0:
			delete(w.servers, address)
		}
	}
	return silent, wanted
}

// hasReplacement reports whether another address than that of s accepts writes.
func (w *watchdog) hasReplacement(ctx context.Context, s *watchedServer) bool {
	return w.probe(ctx, func(ctx context.Context, network, address string) (net.Conn, error) {
		if address == s.address {
			return nil, errAbandoned
		}
		return w.config.DialFunc(ctx, network, address)
	}) == nil
}

// responds reports whether s reacts to a new connection. A refusal or a reset counts, because a proxy
// that is full or shuts down still serves its open connections. DNS may no longer list the address.
func (w *watchdog) responds(ctx context.Context, s *watchedServer) bool {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var dialed atomic.Bool // false if DNS has failed
	err := w.probe(ctx, func(ctx context.Context, _, _ string) (net.Conn, error) {
		dialed.Store(true)
		conn, err := w.config.DialFunc(ctx, s.network, s.address)
		if err != nil {
			return nil, err
		}
		return &watchedSocket{Conn: conn, watchdog: w, server: s}, nil
	})
	return !dialed.Load() || s.heard.Load() || !isUnanswered(err)
}

// isUnanswered reports whether a connection attempt timed out or found no route to the host.
func isUnanswered(err error) bool {
	causes := []error{context.DeadlineExceeded, os.ErrDeadlineExceeded, syscall.EHOSTUNREACH, syscall.ENETUNREACH}
	return slices.ContainsFunc(causes, func(cause error) bool { return errors.Is(err, cause) })
}

// probe opens and closes a writable session.
func (w *watchdog) probe(ctx context.Context, dial pgconn.DialFunc) error {
	config := w.config.Copy()
	config.DialFunc = dial
	c, err := pgconn.ConnectConfig(ctx, config)
	if err == nil {
		_ = c.Close(ctx)
	}
	return err
}

// abandon makes all calls to s fail immediately.
func (w *watchdog) abandon(s *watchedServer) {
	w.mu.Lock()
	s.abandoned = true
	var open []net.Conn
	for c := range s.sockets {
		c.cancelDial()
		if c.Conn != nil {
			open = append(open, c)
		}
	}
	w.mu.Unlock()
	for _, c := range open {
		_ = c.Close()
	}
	w.onAbandon(s.address)
}

// dial implements [pgconn.DialFunc].
func (w *watchdog) dial(ctx context.Context, network, address string) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	c := &watchedSocket{watchdog: w, cancelDial: cancel}
	c.waiting.Store(true)
	if !w.admit(c, network, address) {
		return nil, errAbandoned
	}
	conn, err := w.config.DialFunc(ctx, network, address)
	w.mu.Lock()
	c.Conn = conn
	if c.server.abandoned {
		err = errAbandoned
	}
	w.mu.Unlock()
	if err != nil {
		_ = c.Close()
		return nil, err
	}
	return c, nil
}

// admit adds c to the server with the given address, unless that is abandoned.
func (w *watchdog) admit(c *watchedSocket, network, address string) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	s := w.servers[address]
	if s == nil {
		s = &watchedServer{network: network, address: address, sockets: make(map[*watchedSocket]struct{})}
		w.servers[address] = s
	}
	if s.abandoned {
		s.wanted = true
		return false
	}
	c.server = s
	s.sockets[c] = struct{}{}
	return true
}

func (c *watchedSocket) Write(p []byte) (int, error) {
	c.waiting.Store(true)
	return c.Conn.Write(p)
}

func (c *watchedSocket) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.waiting.Store(false)
		c.server.heard.Store(true)
	}
	return n, err
}

func (c *watchedSocket) Close() error {
	c.watchdog.mu.Lock()
	delete(c.server.sockets, c)
	c.watchdog.mu.Unlock()
	if c.Conn == nil {
		return nil
	}
	return c.Conn.Close()
}
