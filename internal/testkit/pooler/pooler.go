// Package pooler imitates the connection poolers and managed services that run in front of PostgreSQL.
// Unlike the proxies of package faults, it changes what the server is asked and what it answers.
package pooler

import (
	"context"
	"net"
	"net/url"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// Pooler is a proxy in front of one PostgreSQL database. It supports no TLS. It starts without any of its
// behaviours, and its methods are safe for concurrent use.
type Pooler struct {
	t        testing.TB
	upstream *url.URL
	listener net.Listener
	ctx      context.Context // ends with the test
	running  sync.WaitGroup

	ignoresCancels atomic.Bool
	loginError     atomic.Pointer[fatal]
	commitError    atomic.Pointer[fatal]
	standby        standby
}

// fatal is an error that ends a client's connection.
type fatal struct{ code, message string }

// New starts a pooler for a postgres:// URL. It stops when the test ends.
func New(t testing.TB, dsn string) *Pooler {
	t.Helper()
	upstream, err := url.Parse(dsn)
	require.NoError(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(context.Background())
	p := &Pooler{t: t, upstream: upstream, listener: listener, ctx: ctx}
	t.Cleanup(func() {
		cancel()
		_ = listener.Close()
		p.running.Wait()
	})
	p.running.Go(p.accept)
	return p
}

// URL returns the argument of New, with the pooler's address.
func (p *Pooler) URL() string {
	own := *p.upstream
	own.Host = p.listener.Addr().String()
	return own.String()
}

// IgnoreCancels discards all cancel requests from now on, as RDS Proxy does.
func (p *Pooler) IgnoreCancels() { p.ignoresCancels.Store(true) }

// RejectLogins answers each new connection with a FATAL error.
func (p *Pooler) RejectLogins(code, message string) { p.loginError.Store(&fatal{code, message}) }

// LoseServerAfterCommit replaces the reply to the next committed INSERT with a FATAL error.
func (p *Pooler) LoseServerAfterCommit(code string) {
	p.commitError.Store(&fatal{code, "error receiving data from server"})
}

func (p *Pooler) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		p.running.Go(func() { p.serve(client) })
	}
}
