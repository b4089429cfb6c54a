package failover

import (
	"context"
	"sync"
	"testing"

	"github.com/settlemq/settle/internal/testkit/services"
)

// fault is something that happens to a database. begin returns the function that ends it.
type fault struct {
	name  string
	begin func(t *testing.T, s *site) (end func())
}

var connectionsCut = fault{"connections cut", func(_ *testing.T, s *site) func() {
	s.line.Refuse()
	s.line.Sever()
	return s.line.Restore
}}

// readOnlySessions is a failover behind one address: all connections are cut, and those opened
// until the fault ends lead to a standby for as long as they live.
var readOnlySessions = fault{"read-only sessions", func(t *testing.T, s *site) func() {
	s.exec(t, s.server.readOnlySessions[0])
	s.line.Sever()
	return func() { s.exec(t, s.server.readOnlySessions[1]) }
}}

var readOnlyServer = fault{"read-only server", func(t *testing.T, s *site) func() {
	s.exec(t, s.server.readOnlyServer[0])
	return func() { s.exec(t, s.server.readOnlyServer[1]) }
}}

var restart = fault{"restart", func(t *testing.T, s *site) func() {
	services.Kill(t, s.service)
	return func() { services.Start(t, s.service) }
}}

// columnChanged turns the payload columns from bytes into JSON.
var columnChanged = fault{"column type changed", func(t *testing.T, s *site) func() {
	s.exec(t, s.server.changeColumns)
	return func() {}
}}

// poolExhausted holds every connection of every pool.
var poolExhausted = fault{"pool exhausted", func(_ *testing.T, s *site) func() {
	ctx, cancel := context.WithCancel(context.Background())
	var holders sync.WaitGroup
	for _, c := range s.clients {
		for range maxConns {
			holders.Go(func() {
				if conn, err := c.Database().DB.Conn(ctx); err == nil {
					<-ctx.Done()
					_ = conn.Close()
				}
			})
			holders.Go(func() {
				if conn, err := c.SQL().Conn(ctx); err == nil {
					<-ctx.Done()
					_ = conn.Close()
				}
			})
		}
	}
	return func() {
		cancel()
		holders.Wait()
	}
}}

// connectionLimit lets all paths together have one connection.
var connectionLimit = fault{"connection limit", func(t *testing.T, s *site) func() {
	s.exec(t, s.server.connectionLimit[0])
	s.line.Sever()
	return func() { s.exec(t, s.server.connectionLimit[1]) }
}}
