package rabbit

import (
	"math/rand/v2"
	"slices"
	"sync"
)

// This file chooses the order in which a link dials the nodes.

// failedNodes lists the nodes that have lost a connection or failed a dial, and accepted none since. Dialling
// such a node can take the whole timeout.
type failedNodes struct {
	mu    sync.Mutex // guards addrs
	addrs []string   // the latest failure is last
}

// set records whether a node has failed.
func (f *failedNodes) set(addr string, failed bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.addrs = slices.DeleteFunc(f.addrs, func(other string) bool { return other == addr })
	if failed {
		f.addrs = append(f.addrs, addr)
	}
}

// moveLast moves the failed nodes to the end of nodes.
func (f *failedNodes) moveLast(nodes []*node) {
	f.mu.Lock()
	defer f.mu.Unlock()
	slices.SortStableFunc(nodes, func(a, b *node) int { return slices.Index(f.addrs, a.addr) - slices.Index(f.addrs, b.addr) })
}

// noteLoss counts the loss of the connection against its node, once.
func (c *conn) noteLoss() {
	c.lossNoted.Do(func() { c.broker.failedNodes.set(c.addr, true) })
}

// dialOrder returns the nodes in random order with the failed ones last, unless the link follows another.
func (l *link) dialOrder() []*node {
	if l.near != nil {
		if c, ok := l.near.conns.current(); ok {
			return l.broker.nodesFrom(c.nodeIndex())
		}
	}
	if previous := l.newest.Load(); previous != nil {
		previous.noteLoss() // its watch may not have seen the loss yet
	}
	nodes := l.broker.nodesFrom(0)
	rand.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	l.broker.failedNodes.moveLast(nodes)
	return nodes
}

// nodesFrom returns all nodes in turn, beginning with the index first.
func (b *Broker) nodesFrom(first int) []*node {
	nodes := make([]*node, len(b.nodes))
	for i := range nodes {
		nodes[i] = &b.nodes[(first+i)%len(nodes)]
	}
	return nodes
}
