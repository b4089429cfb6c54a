package clientlib

import (
	"encoding/hex"
	"reflect"

	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Properties that pass values to a [MetadataWriter], which removes them before the message is sent.
const (
	// InternalPrefix starts the name of every property that never leaves the process.
	InternalPrefix = "\x00settle-"
	// SchemaVersionProperty holds the schema version in hex.
	SchemaVersionProperty = InternalPrefix + "schema-version"
	// BinaryKeyProperty marks the key as base64 of a binary key. Its value is ignored.
	BinaryKeyProperty = InternalPrefix + "key-of-bytes"
)

// metadataField is the unexported field that holds the metadata in a MessageMetadataSupplier.
const metadataField = "messageMetadata"

// MetadataWriter sets the schema version and the binary key flag of outgoing messages. It is a
// MessageCrypto that encrypts nothing: that is the only hook that sees the metadata before it is sent.
//
// Client gap: the library cannot send a given schema version, and has no binary keys. Delete this when
// ProducerMessage can set both.
type MetadataWriter struct{}

// AddPublicKeyCipher does nothing.
func (*MetadataWriter) AddPublicKeyCipher([]string, crypto.KeyReader) error { return nil }

// RemoveKeyCipher does nothing.
func (*MetadataWriter) RemoveKeyCipher(string) bool { return false }

// Decrypt returns the payload unchanged.
func (*MetadataWriter) Decrypt(_ crypto.MessageMetadataSupplier, payload []byte, _ crypto.KeyReader) ([]byte, error) {
	return payload, nil
}

// Encrypt edits the metadata and returns the payload unchanged. It is called once per chunk.
func (*MetadataWriter) Encrypt(_ []string, _ crypto.KeyReader, supplier crypto.MessageMetadataSupplier, payload []byte) ([]byte, error) {
	m := Metadata(supplier)
	if m == nil {
		return payload, nil
	}
	fields := m.Descriptor().Fields()
	properties := m.Mutable(fields.ByName("properties")).List()
	kept := 0
	for i := range properties.Len() {
		pair := properties.Get(i).Message()
		pairFields := pair.Descriptor().Fields()
		switch pair.Get(pairFields.ByName("key")).String() {
		case SchemaVersionProperty:
			if version, err := hex.DecodeString(pair.Get(pairFields.ByName("value")).String()); err == nil {
				m.Set(fields.ByName("schema_version"), protoreflect.ValueOfBytes(version))
			}
		case BinaryKeyProperty:
			m.Set(fields.ByName("partition_key_b64_encoded"), protoreflect.ValueOfBool(true))
		default:
			if kept < i {
				properties.Set(kept, properties.Get(i))
			}
			kept++
		}
	}
	properties.Truncate(kept)
	return payload, nil
}

// Metadata returns the protocol's MessageMetadata inside a supplier, or nil if it is not found.
func Metadata(supplier crypto.MessageMetadataSupplier) protoreflect.Message {
	field := valueOf(fieldAt(reflect.ValueOf(supplier), metadataField))
	if field.Kind() != reflect.Pointer || field.IsNil() {
		return nil
	}
	m, ok := field.Interface().(proto.Message)
	if !ok {
		return nil
	}
	return m.ProtoReflect()
}
