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
	"github.com/settlemq/settle/internal/hook"
	"github.com/settlemq/settle/pulsar/internal/wire"
)

// This file preserves the schema of a message in its copies. A message carries the version that its
// schema has on its topic. On another topic the same schema has a different version, and may not be
// registered yet. So the schema is fetched by topic and version, registered on the destination if
// needed, and the copy gets the destination's version.

// copiedSchema is a schema that was fetched from a topic. It cannot encode or decode, because the
// bodies of copies are already encoded.
type copiedSchema struct {
	info client.SchemaInfo
}

var errEncoded = errors.New("pulsar: the body of a copy is already encoded")

func (s *copiedSchema) Encode(any) ([]byte, error)        { return nil, errEncoded }
func (s *copiedSchema) Decode([]byte, any) error          { return errEncoded }
func (s *copiedSchema) Validate([]byte) error             { return nil }
func (s *copiedSchema) GetSchemaInfo() *client.SchemaInfo { return &s.info }

// schemas is a Broker's cache of schemas and their versions. A schema version changes only if its
// topic is deleted, which closes all consumers and producers of the topic.
type schemas struct {
	mu       sync.Mutex // guards the fields below
	known    map[schemaKey]*copiedSchema
	versions map[versionKey]cachedVersion
}

// forget drops the cached entries of a topic. It is called after a consumer or producer was lost.
func (s *schemas) forget(topic string) {
	topic = wholeTopic(topic)
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.known, func(at schemaKey, _ *copiedSchema) bool { return at.topic == topic })
	maps.DeleteFunc(s.versions, func(at versionKey, _ cachedVersion) bool { return wholeTopic(at.topic) == topic })
}

// cachedVersion is the version of a schema on a topic, or the topic's rejection of the schema.
type cachedVersion struct {
	version      []byte
	incompatible error
	until        time.Time // when a cached rejection expires
}

// incompatibleTTL is how long the rejection of a schema is cached.
const incompatibleTTL = 10 * time.Second

type schemaKey struct{ topic, version string }

// versionKey identifies a schema definition on a topic.
type versionKey struct {
	topic, definition string
	kind              client.SchemaType
}

// schema returns the given version of a topic's schema, or the latest if version is nil. It returns
// nil if the topic has no schema.
func (b *Broker) schema(ctx context.Context, topic string, version []byte) (*copiedSchema, error) {
	at := schemaKey{wholeTopic(topic), string(version)}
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
	found := &copiedSchema{info: client.SchemaInfo{
		Name: stored.Name, Schema: stored.Definition, Type: client.SchemaType(stored.Type), Properties: stored.Properties,
	}}
	if len(version) == 0 {
		return found, nil
	}
	b.schemas.mu.Lock()
	defer b.schemas.mu.Unlock()
	if b.schemas.known == nil {
		b.schemas.known = make(map[schemaKey]*copiedSchema)
	}
	b.schemas.known[at] = found
	return found, nil
}

// registerSchema returns the version of a schema on a topic, and registers it there if needed.
func (b *Broker) registerSchema(ctx context.Context, topic string, schema client.Schema) ([]byte, error) {
	info := schema.GetSchemaInfo()
	at := versionKey{topic, info.Schema, info.Type}
	b.schemas.mu.Lock()
	known := b.schemas.versions[at]
	b.schemas.mu.Unlock()
	switch {
	case known.version != nil:
		return known.version, nil
	case known.incompatible != nil && time.Now().Before(known.until):
		return nil, known.incompatible
	}
	// A producer creates the topic and registers the schema, but the library does not report the version.
	seed := newSender(b, client.ProducerOptions{Topic: topic, DisableBatching: true, Schema: schema})
	seed.seeding = true
	_, err := seed.ready(ctx)
	seed.close()
	var found cachedVersion
	switch {
	case err == nil:
		if found.version, err = b.schemaVersion(ctx, topic, info); err != nil {
			err = fmt.Errorf("pulsar: get schema version on topic %q: %w", topic, err)
		}
	case hasServerError(err, wire.IncompatibleSchema, ""):
		found.incompatible = err
		found.until = time.Now().Add(incompatibleTTL)
	}
	if found.version != nil || found.incompatible != nil {
		b.schemas.mu.Lock()
		defer b.schemas.mu.Unlock()
		if b.schemas.versions == nil {
			b.schemas.versions = make(map[versionKey]cachedVersion)
		}
		b.schemas.versions[at] = found
	}
	return found.version, err
}

// translateVersion returns the version of d's schema on another topic, or nil if d has no schema.
func (b *Broker) translateVersion(ctx context.Context, d *delivery, topic string) ([]byte, error) {
	version := d.native.SchemaVersion()
	if len(version) == 0 {
		return nil, nil
	}
	schema, err := b.schema(ctx, d.from.topic, version)
	if err != nil || schema == nil {
		return nil, err
	}
	return b.registerSchema(ctx, topic, schema)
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

// seedSchemas registers the schemas of the consumed topics on a destination of copies, so that a
// consumer with a schema can subscribe before the first copy arrives. A schema that the topic
// rejects is reported in incompatible.
func (s *settings) seedSchemas(ctx context.Context, setting, destination string) (incompatible, err error) {
	for _, topic := range s.topics {
		schema, err := s.Broker.schema(ctx, topic, nil)
		if err != nil {
			return nil, s.openError(hook.SettingTopic, err)
		}
		if schema == nil {
			continue
		}
		_, err = s.Broker.registerSchema(ctx, destination, schema)
		switch {
		case err == nil:
		case hasServerError(err, wire.IncompatibleSchema, ""):
			incompatible = fmt.Errorf("schema of topic %q: %w", topic, err)
		default:
			return nil, s.openError(setting, err)
		}
	}
	return incompatible, nil
}

// reportIncompatible handles a schema that a destination rejects. It returns a ConfigError if
// the topic enforces schemas. Otherwise it warns that copies are published without one.
func (s *settings) reportIncompatible(setting string, to *sender, incompatible error) error {
	const fix = "allow the schema in its namespace (schemaCompatibilityStrategy, isAllowAutoUpdateSchema), disable schemaValidationEnforced, or use another topic"
	kind, copies := s.describeDestination(to)
	if to.enforced.Load() {
		return &settle.ConfigError{
			Source: s.Name(), Setting: setting, Err: incompatible, Fix: fix,
			Reason: "the " + kind + " has schemaValidationEnforced and rejects the schema of the consumed topic",
		}
	}
	s.warn(fmt.Errorf("pulsar: %s %q rejected the schema; %s are published without it: %w; %s", kind, to.topic(), copies, incompatible, fix))
	return nil
}

// describeDestination returns the terms for the dead-letter or retry topic, and for its messages.
func (s *settings) describeDestination(to *sender) (kind, copies string) {
	if to.topic() == s.retryTopic {
		return "retry topic", "retries"
	}
	return "dead-letter topic", "dead letters"
}
