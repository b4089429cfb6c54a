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

// This file finds a host of the URL that answers, and keeps clients of the library for it.
//
// The library takes turns with the hosts of a URL and never learns that one is down: if brokers are
// reached by way of the URL itself, each look-up that finds a living host is followed by a
// connection to the next, and with two of them never comes to anything. So each of its clients
// knows one host, and we choose. What is connected stays when another host is chosen.

// link is a host and the library's clients for it, which are made when it is first chosen and
// live as long as the broker.
type link struct {
	host                 string
	consuming, producing client.Client
}

// headStart is how long the host that was good last has for its answer before another is asked too.
const headStart = 250 * time.Millisecond

// secondOpinion is how long the other hosts have to accept who one has refused.
const secondOpinion = time.Second

// reachGrace is how long reach waits for what tells why, once its time is over.
const reachGrace = 100 * time.Millisecond

// reach returns the clients for a host that accepts us, or why none does, host by host. It
// returns when ctx ends. The one that was good last is asked first; a mute one holds up nobody.
func (b *Broker) reach(ctx context.Context) (*link, error) {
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
	order := b.order()
	asked, left := 0, len(order)
	ask := func() bool {
		if asked == len(order) {
			return true
		}
		i := order[asked]
		asked++
		return b.start(func() { answers <- answer{i, b.greet(ctx, b.hosts[i])} })
	}
	if !ask() {
		return nil, closedError()
	}
	next := time.NewTicker(headStart)
	defer next.Stop()
	var refused error // our credentials, by the first that did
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
		case <-ctx.Done(): // the user's TokenSource may know of no context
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
				return nil, b.unreached(errs)
			}
		}
		if a.err == nil {
			return b.choose(a.host)
		}
		left--
		errs[a.host] = a.err
		var denied *refusal
		if refused == nil && errors.As(a.err, &denied) && denied.credentials() && !denied.passing() {
			refused = fmt.Errorf("%s: %w", b.hosts[a.host], a.err) // for good, unless another knows us: its key may be newer
			enough = time.After(secondOpinion)
		}
		if !ask() {
			return nil, closedError()
		}
	}
	if refused != nil {
		return nil, refused
	}
	return nil, b.unreached(errs)
}

// order is the order in which hosts are asked.
func (b *Broker) order() []int {
	b.mu.Lock()
	defer b.mu.Unlock()
	order := make([]int, len(b.hosts))
	for i := range order {
		order[i] = (b.first + i) % len(b.hosts)
	}
	return order
}

// choose returns the clients for a host, which is asked first from now on.
func (b *Broker) choose(i int) (*link, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil, closedError()
	}
	b.first = i
	if b.links[i] == nil {
		l, err := b.link(b.hosts[i])
		if err != nil {
			return nil, err
		}
		b.links[i] = l
	}
	return b.links[i], nil
}

// doubt has another host asked first: this one accepted us, and nothing came of it.
func (b *Broker) doubt(l *link) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if l != nil && b.hosts[b.first] == l.host {
		b.first = (b.first + 1) % len(b.hosts)
	}
}

// link makes the clients for a host. They do not dial.
func (b *Broker) link(host string) (*link, error) {
	l := &link{host: host}
	var err error
	if l.consuming, err = b.client(host, b.clientLog); err != nil {
		return nil, err
	}
	if l.producing, err = b.sending(host, b.refused); err != nil {
		l.consuming.Close()
		return nil, err
	}
	return l, nil
}

// sending makes a client for a host to produce with, and has refused told when the broker refuses a message of it.
func (b *Broker) sending(host string, refused func(error)) (client.Client, error) {
	return b.client(host, b.clientLog.WithSendErrors(func(err error) {
		if classify(err, toProduce).kind != isAway { // otherwise the library reconnects, and everything is resent
			refused(err)
		}
	}))
}

// unreachedError says of each host why it cannot be reached.
type unreachedError struct {
	hosts []string
	errs  []error
}

func (e *unreachedError) Error() string {
	parts := make([]string, len(e.errs))
	for i, err := range e.errs {
		parts[i] = e.hosts[i] + ": " + err.Error()
	}
	return strings.Join(parts, "; ")
}

func (e *unreachedError) Unwrap() []error { return e.errs }

func (b *Broker) unreached(errs []error) error { return &unreachedError{b.hosts, errs} }

// anyHost is where a broker begins to ask: different processes spread over the hosts.
func anyHost(hosts []string) int { return rand.IntN(len(hosts)) }
