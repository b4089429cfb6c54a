package pulsar

import (
	"context"
	"encoding/base64"
	"fmt"
	"sync"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file finds out whether a message key is binary, which the client library does not expose. A
// binary key is sent as base64 with a flag. A copy without the flag has a different key, and on
// KeyShared goes to a different consumer.
//
// The raw entry is read only when a message whose key is valid base64 must be copied. The result is
// cached per topic and publisher, because a publisher uses one type of key. Messages that were
// forwarded from another topic are checked individually.

// keyKinds caches which publishers use binary keys. It lives as long as the Broker.
type keyKinds struct {
	mu     sync.Mutex // guards binary
	binary map[keySource]bool
}

type keySource struct{ topic, publisher string }

// maxKeyKinds limits the cache, because publishers keep appearing under new names.
const maxKeyKinds = 10_000

// mayBeBinary reports whether a key is valid base64, and so could be binary.
func mayBeBinary(key string) bool {
	if key == "" || len(key)%4 != 0 {
		return false
	}
	_, err := base64.StdEncoding.Strict().DecodeString(key)
	return err == nil
}

// hasBinaryKey reports whether a message's key is binary.
func (b *Broker) hasBinaryKey(ctx context.Context, m client.Message) (bool, error) {
	if !mayBeBinary(m.Key()) {
		return false, nil
	}
	properties := m.Properties()
	forwarded := properties[PropertyOriginID] != "" || properties[PropertyRealTopic] != "" || properties[PropertyKey] != ""
	at := keySource{m.Topic(), m.ProducerName()}
	b.keyKinds.mu.Lock()
	is, known := b.keyKinds.binary[at]
	b.keyKinds.mu.Unlock()
	if known && !forwarded {
		return is, nil
	}
	is, err := b.readKeyFlag(ctx, m.Topic(), m.ID())
	if err != nil {
		return false, fmt.Errorf("pulsar: inspect message key on topic %q: %w", m.Topic(), err)
	}
	if forwarded {
		return is, nil
	}
	b.keyKinds.mu.Lock()
	defer b.keyKinds.mu.Unlock()
	if b.keyKinds.binary == nil || len(b.keyKinds.binary) >= maxKeyKinds {
		b.keyKinds.binary = make(map[keySource]bool)
	}
	b.keyKinds.binary[at] = is
	return is, nil
}

// readKeyFlag reads one raw entry through a non-durable subscription, and reports whether the
// message's key is binary.
func (b *Broker) readKeyFlag(ctx context.Context, topic string, id client.MessageID) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.OperationTimeout)
	defer cancel()
	want := wire.Position{Ledger: id.LedgerID(), Entry: id.EntryID()}
	conn, err := b.joinNonDurable(ctx, topic, probeName(), want)
	if err != nil {
		return false, err
	}
	defer conn.Close()
	at, entry, err := conn.ReadEntry()
	switch {
	case err != nil:
		return false, err
	case at != want:
		return false, fmt.Errorf("the broker returned entry %d:%d instead of %s", at.Ledger, at.Entry, messageID(id))
	}
	return wire.HasBinaryKey(entry, id.BatchIdx())
}
