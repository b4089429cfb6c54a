package pulsar

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file finds the broker that serves a topic, and connects to it.

// maxRedirects limits how many brokers one lookup asks.
const maxRedirects = 20

// route is the host to dial, and the broker behind it if the host is a proxy.
type route struct{ host, proxyTo string }

// connSet keeps one connection for each route, so that the requests for several topics share them. It
// is not safe for concurrent use.
type connSet struct {
	broker      *Broker
	serviceHost string // where each lookup starts
	open        map[route]*wire.Conn
}

func newConnSet(b *Broker, serviceHost string) *connSet {
	return &connSet{broker: b, serviceHost: serviceHost, open: make(map[route]*wire.Conn)}
}

// connectToOwner opens a connection to the broker that serves a topic. The caller must close it.
func (b *Broker) connectToOwner(ctx context.Context, topic string) (*wire.Conn, error) {
	at, err := b.reach(ctx)
	if err != nil {
		return nil, err
	}
	conns := newConnSet(b, at.host)
	defer conns.close()
	owner, err := conns.lookup(ctx, topic)
	if err != nil {
		return nil, err
	}
	conn, err := conns.get(ctx, owner)
	delete(conns.open, owner)
	return conn, err
}

// lookup returns the route to the broker that serves a topic.
func (c *connSet) lookup(ctx context.Context, topic string) (route, error) {
	next := route{host: c.serviceHost}
	authoritative := false
	for range maxRedirects {
		conn, err := c.get(ctx, next)
		if err != nil {
			return route{}, err
		}
		owner, err := conn.Lookup(topic, c.broker.config.Listener, authoritative)
		if err != nil {
			return route{}, err
		}
		next, err = c.routeTo(owner)
		if err != nil || !owner.Redirect {
			return next, err
		}
		authoritative = owner.Authoritative
	}
	return route{}, errors.New("topic lookup: too many redirects")
}

// routeTo returns the route for a lookup result.
func (c *connSet) routeTo(owner wire.Owner) (route, error) {
	address := owner.URL
	if c.broker.tls != nil {
		address = owner.TLSURL
	}
	u, err := url.Parse(address)
	switch {
	case err != nil || u.Host == "":
		return route{}, fmt.Errorf("topic lookup returned the invalid broker address %q", address)
	case owner.Proxied && u.Host != c.serviceHost:
		return route{host: c.serviceHost, proxyTo: u.Host}, nil
	}
	return route{host: u.Host}, nil
}

// get returns the connection for a route. A new connection is usable until ctx ends.
func (c *connSet) get(ctx context.Context, to route) (*wire.Conn, error) {
	if conn := c.open[to]; conn != nil {
		return conn, nil
	}
	conn, err := c.broker.connect(ctx, to.host, to.proxyTo)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", to.host, err)
	}
	c.open[to] = conn
	return conn, nil
}

func (c *connSet) close() {
	for _, conn := range c.open {
		conn.Close()
	}
}
