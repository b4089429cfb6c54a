package pulsar

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net/url"
	"sync"

	client "github.com/apache/pulsar-client-go/pulsar"
	"google.golang.org/protobuf/encoding/protowire"
)

// This file looks at a message as the broker has it, for what the client library does not pass on:
// whether its key is one of bytes. Such a key travels as base64 with a flag, and a copy without
// the flag has another key, and on KeyShared another owner. It is looked at when a copy is due of a message
// whose key may be base64: once a publisher and topic, as publishers have keys of one kind; what was passed on from
// another topic, each by itself.

// Numbers of the protocol for this file.
const (
	commandSubscribe    = 4
	commandMessage      = 9
	commandFlow         = 11
	commandSuccess      = 13
	commandClose        = 16
	commandLookUp       = 23
	commandLookUpAnswer = 24

	connectProxyTo = 6

	lookUpTopic    = 1
	lookUpRequest  = 2
	lookUpFinal    = 3
	lookUpListener = 7

	foundURL     = 1
	foundTLS     = 2
	foundState   = 3
	foundFinal   = 5
	foundError   = 6
	foundMessage = 7
	foundProxied = 8
	foundThere   = 1 // a foundState; 0 is another broker to ask
	foundFailed  = 2

	subscribeTopic    = 1
	subscribeName     = 2
	subscribeType     = 3
	subscribeConsumer = 4
	subscribeRequest  = 5
	subscribePriority = 7
	subscribeDurable  = 8
	subscribeFrom     = 9
	subscribeInitial  = 13
	subscribeCreation = 15

	messageAt = 2

	closeConsumer = 1
	closeRequest  = 2

	metaBatch      = 11
	metaCompressed = 8
	metaKeyOfBytes = 17

	oneSize       = 3
	oneKeyOfBytes = 6

	magicChecksum = 0x0e01
)

// maxRedirects bounds how many brokers are asked for a topic's.
const maxRedirects = 20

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
	l, err := b.subscribeAt(ctx, topic, lookName(), id.LedgerID(), id.EntryID())
	if err != nil {
		return false, err
	}
	defer l.close()
	flow := withNumber(withNumber(nil, 1, 1), 2, 1)
	if _, err := l.Write(toFrame(commandOf(commandFlow, flow))); err != nil {
		return false, cutShort(ctx, err)
	}
	for {
		kind, content, payload, err := readCommand(l)
		switch {
		case err != nil:
			return false, cutShort(ctx, err)
		case kind == commandError:
			return false, serverErrorOf(content)
		case kind == commandMessage:
			if at := placeIn(content, messageAt); at != entryOf(id) {
				return false, fmt.Errorf("the broker returned entry %d:%d instead of %s", at.ledger, at.entry, messageID(id))
			}
			return flagOf(payload, id.BatchIdx())
		}
	}
}

// placeIn is the place of a message in a field of a command.
func placeIn(content []byte, field protowire.Number) (at entryID) {
	_ = fields(content, func(n protowire.Number, _ uint64, b []byte) {
		if n != field {
			return
		}
		_ = fields(b, func(n protowire.Number, v uint64, _ []byte) {
			switch n {
			case 1:
				at.ledger = int64(v)
			case 2:
				at.entry = int64(v)
			}
		})
	})
	return at
}

// lookName names a subscription that is there to look at something.
func lookName() string { return "settle-look-" + rand.Text() }

// subscribeAt opens a subscription that is not stored, to begin with an entry.
func (b *Broker) subscribeAt(ctx context.Context, topic, name string, ledger, entry int64) (*line, error) {
	s := withNumber(nil, subscribeDurable, 0)
	s = withText(s, subscribeFrom, string(withNumber(withNumber(nil, 1, uint64(ledger)), 2, uint64(entry))))
	var l *line
	_, err := withAllowedType(probeTypes, func(t Type) (err error) {
		l, err = b.join(ctx, topic, name, t, s)
		return err
	})
	return l, err
}

// join subscribes on a connection of its own. No message comes before a CommandFlow. A topic that is not there is
// not made.
func (b *Broker) join(ctx context.Context, topic, name string, t Type, more []byte) (*line, error) {
	l, err := b.lineTo(ctx, topic)
	if err != nil {
		return nil, err
	}
	s := withText(more, subscribeTopic, topic)
	s = withText(s, subscribeName, name)
	s = withNumber(s, subscribeType, uint64(t.native()))
	s = withNumber(s, subscribeConsumer, 1)
	s = withNumber(s, subscribeRequest, 1)
	s = withNumber(s, subscribeCreation, 0)
	if _, err = l.Write(toFrame(commandOf(commandSubscribe, s))); err == nil {
		var kind uint64
		var content []byte
		for kind != commandSuccess && kind != commandError && err == nil {
			kind, content, _, err = readCommand(l)
		}
		if err == nil && kind == commandError {
			err = serverErrorOf(content)
		}
	}
	if err != nil {
		l.close()
		return nil, cutShort(ctx, err)
	}
	return l, nil
}

// lineTo connects to the broker that has a topic.
func (b *Broker) lineTo(ctx context.Context, topic string) (*line, error) {
	at, err := b.reach(ctx)
	if err != nil {
		return nil, err
	}
	host, proxyTo, final := at.host, "", uint64(0)
	for range maxRedirects {
		l, err := b.dialUp(ctx, host, proxyTo)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", host, err)
		}
		q := withText(nil, lookUpTopic, topic)
		q = withNumber(q, lookUpRequest, 1)
		q = withNumber(q, lookUpFinal, final)
		if b.config.Listener != "" {
			q = withText(q, lookUpListener, b.config.Listener)
		}
		content, err := l.exchange(ctx, commandLookUp, commandLookUpAnswer, q)
		if err != nil {
			l.close()
			return nil, err
		}
		f, err := readFound(content)
		if err != nil {
			l.close()
			return nil, err
		}
		where := f.plain
		if b.tls != nil {
			where = f.secure
		}
		u, err := url.Parse(where)
		if err != nil || u.Host == "" {
			l.close()
			return nil, fmt.Errorf("topic lookup returned the invalid broker address %q", where)
		}
		to, through := u.Host, ""
		if f.proxied {
			to, through = at.host, u.Host
			if through == to {
				through = ""
			}
		}
		if f.state == foundThere && to == host && through == proxyTo {
			return l, nil
		}
		l.close()
		host, proxyTo, final = to, through, f.final
		if f.state == foundThere {
			return b.dialUp(ctx, host, proxyTo)
		}
	}
	return nil, errors.New("topic lookup: too many redirects")
}

// found is the answer to a look-up.
type found struct {
	plain, secure string
	state, final  uint64
	proxied       bool
}

func readFound(content []byte) (f found, err error) {
	var code uint64
	var message []byte
	err = fields(content, func(n protowire.Number, v uint64, b []byte) {
		switch n {
		case foundURL:
			f.plain = string(b)
		case foundTLS:
			f.secure = string(b)
		case foundState:
			f.state = v
		case foundFinal:
			f.final = v
		case foundError:
			code = v
		case foundMessage:
			message = b
		case foundProxied:
			f.proxied = v != 0
		}
	})
	if err == nil && f.state == foundFailed {
		err = errorOf(code, message)
	}
	return f, err
}

// flagOf reads the flag from an entry: of the message with that index, if it is a batch.
func flagOf(entry []byte, index int32) (bool, error) {
	if len(entry) >= 6 && binary.BigEndian.Uint16(entry) == magicChecksum {
		entry = entry[6:]
	}
	if len(entry) < 4 {
		return false, io.ErrUnexpectedEOF
	}
	size := int64(binary.BigEndian.Uint32(entry))
	if entry = entry[4:]; size > int64(len(entry)) {
		return false, io.ErrUnexpectedEOF
	}
	var flag, batch, compressed bool
	if err := fields(entry[:size], func(n protowire.Number, v uint64, _ []byte) {
		switch n {
		case metaBatch:
			batch = true
		case metaCompressed:
			compressed = v != 0
		case metaKeyOfBytes:
			flag = v != 0
		}
	}); err != nil {
		return false, err
	}
	entry = entry[size:]
	if !batch || compressed || index < 0 { // what is compressed cannot be read here; batches of one key have the flag themselves
		return flag, nil
	}
	for ; len(entry) >= 4; index-- {
		size := int64(binary.BigEndian.Uint32(entry))
		if entry = entry[4:]; size > int64(len(entry)) {
			break
		}
		var body uint64
		flag = false
		if err := fields(entry[:size], func(n protowire.Number, v uint64, _ []byte) {
			switch n {
			case oneSize:
				body = v
			case oneKeyOfBytes:
				flag = v != 0
			}
		}); err != nil {
			return false, err
		}
		if index == 0 {
			return flag, nil
		}
		if entry = entry[size:]; body > uint64(len(entry)) {
			break
		}
		entry = entry[body:]
	}
	return false, io.ErrUnexpectedEOF
}
