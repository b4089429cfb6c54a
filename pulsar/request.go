package pulsar

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"google.golang.org/protobuf/encoding/protowire"
)

// This file asks a broker what the client library cannot: on a connection of its own,
// with one question and its answer.

// Numbers of the protocol's BaseCommand, and of the fields of what is asked and answered.
const (
	commandMetadata       = 21 // CommandPartitionedTopicMetadata
	commandMetadataAnswer = 22
	commandGetSchema      = 34
	commandSchemaAnswer   = 35

	metadataTopic    = 1
	metadataRequest  = 2
	metadataCreation = 6 // whether a topic may be made for the question

	metadataPartitions = 1
	metadataState      = 3
	metadataError      = 4
	metadataMessage    = 5
	metadataFailed     = 1

	schemaRequest       = 1
	schemaTopic         = 2
	schemaVersionAsked  = 3
	schemaAnswerCode    = 2
	schemaAnswerMessage = 3
	schemaAnswerSchema  = 4
	schemaAnswerVersion = 5

	schemaName     = 1
	schemaData     = 3
	schemaType     = 4
	schemaProperty = 5

	// topicNotFound is the protocol's ServerError for no topic, and for no schema.
	topicNotFound = 11
)

// maxFrame bounds an answer, in bytes: with a schema, or with a message.
const maxFrame = 128 << 20

// ask sends a command and returns the fields of the answer. The broker must know what
// its flags have to say, if knows is set; else the answer is nil.
func (b *Broker) ask(ctx context.Context, command, answer uint64, body []byte, knows bool) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.OperationTimeout)
	defer cancel()
	at, err := b.reach(ctx)
	if err != nil {
		return nil, err
	}
	l, err := b.dialUp(ctx, at.host, "")
	if err != nil {
		return nil, fmt.Errorf("%s: %w", at.host, err)
	}
	defer l.close()
	if knows && l.knows == 0 {
		return nil, nil
	}
	return l.exchange(ctx, command, answer, body)
}

// exchange sends a command and returns the fields of its answer.
func (l *line) exchange(ctx context.Context, command, answer uint64, body []byte) ([]byte, error) {
	if _, err := l.Write(toFrame(commandOf(command, body))); err != nil {
		return nil, cutShort(ctx, err)
	}
	for {
		kind, content, _, err := readCommand(l)
		switch {
		case err != nil:
			return nil, cutShort(ctx, err)
		case kind == answer:
			return content, nil
		case kind == commandError:
			return nil, serverErrorOf(content)
		}
	}
}

// commandOf is a command with its fields.
func commandOf(kind uint64, body []byte) []byte {
	return withText(withNumber(nil, commandType, kind), protowire.Number(kind), string(body))
}

// withNumber and withText append a field.
func withNumber(to []byte, n protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(to, n, protowire.VarintType), v)
}

func withText(to []byte, n protowire.Number, v string) []byte {
	return protowire.AppendString(protowire.AppendTag(to, n, protowire.BytesType), v)
}

// readCommand reads a command, its fields and what follows it in its frame.
func readCommand(r io.Reader) (kind uint64, content, payload []byte, err error) {
	var sizes [8]byte
	if _, err := io.ReadFull(r, sizes[:]); err != nil {
		return 0, nil, nil, err
	}
	frame, command := binary.BigEndian.Uint32(sizes[:4]), binary.BigEndian.Uint32(sizes[4:])
	if frame > maxFrame || frame < 4 || frame-4 < command {
		return 0, nil, nil, errors.New("the server does not speak the Pulsar protocol")
	}
	buf := make([]byte, frame-4)
	if _, err := io.ReadFull(r, buf); err != nil {
		return 0, nil, nil, err
	}
	bodies := make(map[protowire.Number][]byte, 1)
	err = fields(buf[:command], func(n protowire.Number, v uint64, b []byte) {
		if n == commandType {
			kind = v
		} else {
			bodies[n] = b
		}
	})
	return kind, bodies[protowire.Number(kind)], buf[command:], err
}

// serverErrorOf is a CommandError as the library writes one.
func serverErrorOf(content []byte) error {
	var code uint64
	var message []byte
	if err := fields(content, func(n protowire.Number, v uint64, b []byte) {
		switch n {
		case errorCode:
			code = v
		case errorMessage:
			message = b
		}
	}); err != nil {
		return err
	}
	return errorOf(code, message)
}

// errorOf is an answer of the broker as the library writes one.
func errorOf(code uint64, message []byte) error {
	word := fmt.Sprintf("ServerError%d", code)
	if code < uint64(len(codes)) {
		word = codes[code]
	}
	return fmt.Errorf(serverError+"%s: %s", word, message)
}

// exists reports whether a topic is there, and makes none.
func (b *Broker) exists(ctx context.Context, topic string) (bool, error) {
	_, answered, err := b.partitionsOf(ctx, topic, true)
	switch {
	case said(err, wordTopicNotFound, ""):
		return false, nil
	case err == nil && !answered:
		return b.subscribable(ctx, topic)
	}
	return err == nil, err
}

// partitionsOf asks how many partitions a topic has; 0: it is no topic in partitions. Brokers that make a topic for the question are
// not asked, and answered is false, if careful is set.
func (b *Broker) partitionsOf(ctx context.Context, topic string, careful bool) (n int, answered bool, err error) {
	body := withText(nil, metadataTopic, topic)
	body = withNumber(body, metadataRequest, 1)
	body = withNumber(body, metadataCreation, 0)
	answer, err := b.ask(ctx, commandMetadata, commandMetadataAnswer, body, careful)
	if err != nil || answer == nil {
		return 0, false, err
	}
	var state, code uint64
	var message []byte
	if err := fields(answer, func(field protowire.Number, v uint64, b []byte) {
		switch field {
		case metadataPartitions:
			n = int(v)
		case metadataState:
			state = v
		case metadataError:
			code = v
		case metadataMessage:
			message = b
		}
	}); err != nil {
		return 0, false, err
	}
	if state == metadataFailed {
		return 0, true, errorOf(code, message)
	}
	return n, true, nil
}

// subscribable is exists on brokers before 3.0.6, 3.2.4 and 3.3.1, which make a topic for the question how many partitions
// it has. Of one in partitions the first is asked for.
func (b *Broker) subscribable(ctx context.Context, topic string) (bool, error) {
	for _, name := range []string{topic, topic + partitionMark + "0"} {
		l, err := b.subscribeAt(ctx, name, lookName(), math.MaxInt64, math.MaxInt64)
		switch {
		case err == nil:
			l.close()
			return true, nil
		case said(err, wordNotAllowed, ""), said(err, wordConsumerBusy, ""): // there is something to be refused
			return true, nil
		case !said(err, wordTopicNotFound, ""):
			return false, err
		}
	}
	return false, nil
}

// question is one to the broker that outlives who asks it: the answer of a distant broker may come after that.
type question[T any] struct {
	done  chan struct{} // closed when there is an answer
	value T
	err   error
}

// answerTo has a question asked, aside, and waits for the answer until ctx ends. Who asks again with the same at finds
// the same question; one that has failed is asked anew.
func answerTo[T any](ctx context.Context, b *Broker, at **question[T], ask func(context.Context) (T, error)) (none T, err error) {
	if *at == nil {
		q := &question[T]{done: make(chan struct{})}
		if !b.start(func() {
			defer close(q.done)
			q.value, q.err = ask(b.ctx)
		}) {
			return none, closedError()
		}
		*at = q
	}
	q := *at
	select {
	case <-q.done:
		if q.err != nil {
			*at = nil
		}
		return q.value, q.err
	case <-ctx.Done():
		return none, fmt.Errorf("pulsar: waiting for the schema or key type of a copy: %w", context.Cause(ctx))
	}
}
