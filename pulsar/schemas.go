package pulsar

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file has copies keep the schema of their original. A message carries the version that its
// schema has on its topic; on another topic the same schema has another version, and may have to be made
// there first. So the schema is asked for by topic and version, found or made if the copy goes, and the copy
// is labelled with its version there.

// copiedSchema is a schema as a topic has it. Bodies are encoded already.
type copiedSchema struct {
	info    client.SchemaInfo
	version []byte // on that topic
}

var errEncoded = errors.New("pulsar: the body of a copy is already encoded")

func (s *copiedSchema) Encode(any) ([]byte, error)        { return nil, errEncoded }
func (s *copiedSchema) Decode([]byte, any) error          { return errEncoded }
func (s *copiedSchema) Validate([]byte) error             { return nil }
func (s *copiedSchema) GetSchemaInfo() *client.SchemaInfo { return &s.info }

// schemas keeps what was asked for. A version of a schema never changes, unless its topic is deleted, which closes
// all that is on it.
type schemas struct {
	mu     sync.Mutex // guards what follows
	known  map[schemaAt]*copiedSchema
	labels map[labelAt]label
}

// forget is called when a consumer or a producer of a topic went.
func (s *schemas) forget(topic string) {
	topic = wholeTopic(topic)
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.known, func(at schemaAt, _ *copiedSchema) bool { return at.topic == topic })
	maps.DeleteFunc(s.labels, func(at labelAt, _ label) bool { return wholeTopic(at.topic) == topic })
}

// label is the version of a schema on a topic, or why it has none there.
type label struct {
	version []byte
	misfit  error
	until   time.Time // a misfit is asked for again then
}

// misfitFor is how long a topic that does not take a schema is not asked again.
const misfitFor = 10 * time.Second

type schemaAt struct{ topic, version string }

// labelAt is a schema on a topic.
type labelAt struct {
	topic, definition string
	kind              client.SchemaType
}

// schema returns the schema of a topic, of a version or, if that is nil, its latest. It is
// nil if there is none.
func (b *Broker) schema(ctx context.Context, topic string, version []byte) (*copiedSchema, error) {
	at := schemaAt{wholeTopic(topic), string(version)}
	b.schemas.mu.Lock()
	known := b.schemas.known[at]
	b.schemas.mu.Unlock()
	if known != nil {
		return known, nil
	}
	stored, err := query(ctx, b, func(conn *wire.Conn) (*wire.Schema, error) { return conn.Schema(at.topic, version) })
	switch {
	case err != nil:
		return nil, fmt.Errorf("pulsar: get schema of topic %q: %w", topic, err)
	case stored == nil:
		return nil, nil
	}
	found := &copiedSchema{version: stored.Version, info: client.SchemaInfo{
		Name: stored.Name, Schema: stored.Definition, Type: client.SchemaType(stored.Type), Properties: stored.Properties,
	}}
	if len(version) == 0 {
		return found, nil
	}
	found.version = version
	b.schemas.mu.Lock()
	defer b.schemas.mu.Unlock()
	if b.schemas.known == nil {
		b.schemas.known = make(map[schemaAt]*copiedSchema)
	}
	b.schemas.known[at] = found
	return found, nil
}

// label returns the version of a schema on a topic, and registers the schema there if needed.
func (b *Broker) label(ctx context.Context, topic string, schema client.Schema) ([]byte, error) {
	info := schema.GetSchemaInfo()
	at := labelAt{topic, info.Schema, info.Type}
	b.schemas.mu.Lock()
	known := b.schemas.labels[at]
	b.schemas.mu.Unlock()
	switch {
	case known.version != nil:
		return known.version, nil
	case known.misfit != nil && time.Now().Before(known.until):
		return nil, known.misfit
	}
	// A producer creates the topic and registers the schema, but the library does not report the version.
	seed := newSender(b, client.ProducerOptions{Topic: topic, DisableBatching: true, Schema: schema})
	seed.seeding = true
	_, err := seed.ready(ctx)
	seed.close()
	var found label
	switch {
	case err == nil:
		if found.version, err = b.schemaVersion(ctx, topic, info); err != nil {
			err = fmt.Errorf("pulsar: get schema version on topic %q: %w", topic, err)
		}
	case said(err, wire.IncompatibleSchema, ""):
		found.misfit, found.until = err, time.Now().Add(misfitFor)
	}
	if found.version != nil || found.misfit != nil {
		b.schemas.mu.Lock()
		defer b.schemas.mu.Unlock()
		if b.schemas.labels == nil {
			b.schemas.labels = make(map[labelAt]label)
		}
		b.schemas.labels[at] = found
	}
	return found.version, err
}

// relabel is the version that the schema of d has on another topic; nil if it has none.
func (b *Broker) relabel(ctx context.Context, d *delivery, topic string) ([]byte, error) {
	version := d.native.SchemaVersion()
	if len(version) == 0 {
		return nil, nil
	}
	schema, err := b.schema(ctx, d.from.topic, version)
	if err != nil || schema == nil {
		return nil, err
	}
	return b.label(ctx, topic, schema)
}

// schemaVersion asks the topic's broker for the version of a schema. Searching the topic's versions
// instead would miss a schema that is being registered concurrently, or is formatted differently.
func (b *Broker) schemaVersion(ctx context.Context, topic string, info *client.SchemaInfo) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, b.config.OperationTimeout)
	defer cancel()
	parts, err := b.parts(ctx, topic)
	if err != nil {
		return nil, err
	}
	conn, err := b.connectToOwner(ctx, parts[0]) // all partitions share one set of schemas
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return conn.GetOrCreateSchema(parts[0], &wire.Schema{Name: info.Name, Definition: info.Schema, Type: int(info.Type), Properties: info.Properties})
}

// seedSchemas has the dead-letter topic take the schemas of what is consumed, so that whoever
// consumes it with a schema is taken before the first dead letter. What does not fit
// is returned as misfit.
func (s *settings) seedSchemas(ctx context.Context) (misfit, err error) {
	for _, topic := range s.topics {
		schema, err := s.Broker.schema(ctx, topic, nil)
		if err != nil {
			return nil, s.openError("Topic", err)
		}
		if schema == nil {
			continue
		}
		_, err = s.Broker.label(ctx, s.deadLetter, schema)
		switch {
		case err == nil:
		case said(err, wire.IncompatibleSchema, ""):
			misfit = fmt.Errorf("schema of topic %q: %w", topic, err)
		default:
			return nil, s.openError("DeadLetter", err)
		}
	}
	return misfit, nil
}

// tellMisfit says that dead letters do not fit the schemas of their topic: refused if that
// takes nothing else, else a warning, as they go without.
func (s *settings) tellMisfit(misfit error, enforced bool) error {
	const fix = "allow the schema in its namespace (schemaCompatibilityStrategy, isAllowAutoUpdateSchema), disable schemaValidationEnforced, or use another topic"
	if enforced {
		return &settle.ConfigError{
			Source: s.Name(), Setting: "DeadLetter", Err: misfit, Fix: fix,
			Reason: "the dead-letter topic has schemaValidationEnforced and rejects the schema of the consumed topic",
		}
	}
	s.reg.Notify(settle.Notice{Kind: settle.NoticeWeakened, Err: fmt.Errorf("pulsar: dead-letter topic %q rejected the schema; dead letters are published without it: %w; %s", s.deadLetter, misfit, fix)})
	return nil
}
