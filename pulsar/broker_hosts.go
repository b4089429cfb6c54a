package pulsar

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
)

// This file finds a reachable host of the URL and keeps the library's clients for it.
//
// The library rotates through the hosts of a URL and never learns that one is down. If brokers are
// reached through the URL itself, each lookup on a live host is followed by a connection to the next
// host, so with one of two hosts down it never succeeds. Each client therefore gets a single host, and
// this package chooses. Existing connections stay open when another host is chosen.

// hostClients holds the library's clients for one host. They are created when the host is first
// chosen, and live as long as the Broker.
type hostClients struct {
	host                 string
	consuming, producing client.Client
}

// headStart is how long a host has to respond before the next host is tried concurrently.
const headStart = 250 * time.Millisecond

// otherHostsWait is how long the other hosts have to accept credentials that one host rejected.
const otherHostsWait = time.Second

// reachGrace is how long reach waits after its deadline for a more specific error.
const reachGrace = 100 * time.Millisecond

// reach returns the clients for a host that accepts the handshake, or an error that lists each host's
// failure. It returns when ctx ends. The last working host is tried first, and an unresponsive host
// does not block the others.
func (b *Broker) reach(ctx context.Context) (*hostClients, error) {
	if b.ctx.Err() != nil {
		return nil, closedError()
	}
	ctx, cancel := context.WithTimeout(ctx, b.config.ConnectTimeout)
	defer cancel()
	type answer struct {
		host int
		err  error
	}
	answers := make(chan answer, len(b.hosts))
	errs := make([]error, len(b.hosts))
	order := b.hostOrder()
	asked := 0
	left := len(order)
	ask := func() bool {
		if asked == len(order) {
			return true
		}
		i := order[asked]
		asked++
		return b.start(func() { answers <- answer{i, b.checkHost(ctx, b.hosts[i])} })
	}
	if !ask() {
		return nil, closedError()
	}
	next := time.NewTicker(headStart)
	defer next.Stop()
	var refused error // the first rejection of the credentials
	var enough <-chan time.Time
	for left > 0 {
		var a answer
		select {
		case a = <-answers:
		case <-next.C:
			if !ask() {
				return nil, closedError()
			}
			continue
		case <-enough:
			return nil, refused
		case <-ctx.Done(): // the user's TokenSource takes no context
			select {
			case a = <-answers:
			case <-time.After(reachGrace):
				if refused != nil {
					return nil, refused
				}
				for i, err := range errs {
					if err == nil {
						errs[i] = fmt.Errorf("connect timed out: %w", context.Cause(ctx))
					}
				}
				return nil, b.unreachable(errs)
			}
		}
		if a.err == nil {
			return b.choose(a.host)
		}
		left--
		errs[a.host] = a.err
		var denied *handshakeError
		if refused == nil && errors.As(a.err, &denied) && denied.isAuth() && !denied.isAuthOutage() {
			refused = fmt.Errorf("%s: %w", b.hosts[a.host], a.err) // final, unless a host with a newer key accepts
			enough = time.After(otherHostsWait)
		}
		if !ask() {
			return nil, closedError()
		}
	}
	if refused != nil {
		return nil, refused
	}
	return nil, b.unreachable(errs)
}

// hostOrder returns the host indexes in the order in which to try them.
func (b *Broker) hostOrder() []int {
	b.mu.Lock()
	defer b.mu.Unlock()
	order := make([]int, len(b.hosts))
	for i := range order {
		order[i] = (b.first + i) % len(b.hosts)
	}
	return order
}

// choose returns the clients for host i, and makes it the first host to try.
func (b *Broker) choose(i int) (*hostClients, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil, closedError()
	}
	b.first = i
	if b.clients[i] == nil {
		l, err := b.newHostClients(b.hosts[i])
		if err != nil {
			return nil, err
		}
		b.clients[i] = l
	}
	return b.clients[i], nil
}

// demote stops trying a host first. It is called when the host accepted the handshake but the
// following request failed.
func (b *Broker) demote(l *hostClients) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if l != nil && b.hosts[b.first] == l.host {
		b.first = (b.first + 1) % len(b.hosts)
	}
}

// newHostClients creates the clients for a host without connecting.
func (b *Broker) newHostClients(host string) (*hostClients, error) {
	l := &hostClients{host: host}
	var err error
	if l.consuming, err = b.client(host, b.clientLog); err != nil {
		return nil, err
	}
	if l.producing, err = b.producerClient(host, b.onRejection); err != nil {
		l.consuming.Close()
		return nil, err
	}
	return l, nil
}

// producerClient creates a client for producers. It calls onRejected when the broker rejects one of
// the client's messages.
func (b *Broker) producerClient(host string, onRejected func(error)) (client.Client, error) {
	return b.client(host, b.clientLog.WithSendErrors(func(err error) {
		if classify(err, permProduce).kind != kindUnavailable { // otherwise the library reconnects, and everything is resent
			onRejected(err)
		}
	}))
}

// unreachableError lists why each host could not be reached.
type unreachableError struct {
	hosts []string
	errs  []error
}

func (e *unreachableError) Error() string {
	parts := make([]string, len(e.errs))
	for i, err := range e.errs {
		parts[i] = e.hosts[i] + ": " + err.Error()
	}
	return strings.Join(parts, "; ")
}

func (e *unreachableError) Unwrap() []error { return e.errs }

func (b *Broker) unreachable(errs []error) error { return &unreachableError{b.hosts, errs} }

// randomHost picks the first host to try, so that processes spread over the hosts.
func randomHost(hosts []string) int { return rand.IntN(len(hosts)) }
