package pulsar

import (
	"context"
	"encoding/base64"
	"fmt"
	"sync"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file looks at a message as the broker has it, for what the client library does not pass on:
// whether its key is one of bytes. Such a key travels as base64 with a flag, and a copy without
// the flag has another key, and on KeyShared another owner. It is looked at when a copy is due of a message
// whose key may be base64: once a publisher and topic, as publishers have keys of one kind; what was passed on from
// another topic, each by itself.

// keyKinds remembers which publishers have keys of bytes.
type keyKinds struct {
	mu    sync.Mutex // guards bytes
	bytes map[keyKindAt]bool
}

type keyKindAt struct{ topic, publisher string }

// maxKeyKinds bounds how many are remembered: publishers come and go under new names.
const maxKeyKinds = 10_000

// maybeBytes reports whether a key may be one of bytes: it is base64.
func maybeBytes(key string) bool {
	if key == "" || len(key)%4 != 0 {
		return false
	}
	_, err := base64.StdEncoding.Strict().DecodeString(key)
	return err == nil
}

// keyOfBytes reports whether a message's key is one of bytes.
func (b *Broker) keyOfBytes(ctx context.Context, m client.Message) (bool, error) {
	if !maybeBytes(m.Key()) {
		return false, nil
	}
	properties := m.Properties()
	passedOn := properties[PropertyOriginID] != "" || properties[PropertyRealTopic] != "" || properties[PropertyKey] != ""
	at := keyKindAt{m.Topic(), m.ProducerName()}
	b.keyKinds.mu.Lock()
	is, known := b.keyKinds.bytes[at]
	b.keyKinds.mu.Unlock()
	if known && !passedOn {
		return is, nil
	}
	is, err := b.peek(ctx, m.Topic(), m.ID())
	if err != nil {
		return false, fmt.Errorf("pulsar: inspect message key on topic %q: %w", m.Topic(), err)
	}
	if passedOn {
		return is, nil
	}
	b.keyKinds.mu.Lock()
	defer b.keyKinds.mu.Unlock()
	if b.keyKinds.bytes == nil || len(b.keyKinds.bytes) >= maxKeyKinds {
		b.keyKinds.bytes = make(map[keyKindAt]bool)
	}
	b.keyKinds.bytes[at] = is
	return is, nil
}

// peek reads one message by a subscription of its own, which is not stored, and says whether
// its key is one of bytes.
func (b *Broker) peek(ctx context.Context, topic string, id client.MessageID) (bool, error) {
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
