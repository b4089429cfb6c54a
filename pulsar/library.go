package pulsar

import (
	"encoding/hex"
	"errors"
	"reflect"
	"strings"
	"time"
	"unsafe"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/apache/pulsar-client-go/pulsar/crypto"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// This file has all that the package knows of words and internals of its client library, and of the broker's words:
// neither has types for its errors, and some things the library tells in its log alone. It was written for brokers 3.0.2 and 4.0.7.
//
// Who takes another version of the library begins here. TestLibraryWasRead fails until libraryVersion names it, and names the
// words that its source no longer has. What it does is told by nobody: read it again, and run the tests that stand beside
// it, against a broker (make test-all).
//
//	what the library does                                                where we rely on it        test
//	BackOffPolicyFunc is called when a connection or topic went, also    consumer.go, sender.go     TestUnloadIsNoticedAtOnce, TestPublishOverABreak
//	  if MaxReconnectToBroker forbids to connect again
//	an id of a batch has the set of what is left of it; AckIDList        acking.go                  TestPartOfABatchIsAcknowledgedTogether
//	  copies that for each id
//	a message in chunks has an id whose index is under 0; its consumer   redeliver.go, consumer.go  TestChunkedMessage, TestChunkedMessageAmongTopics
//	  of several topics does not acknowledge such
//	of a batch that comes again it asks for the acknowledged messages    permits.go                 TestTheRestOfABatchLeavesRoomForOthers
//	  too, once BeforeConsume was called for the others
//	OnNegativeAcksSend is called when nacks were sent                    redeliver.go               none: without it a close takes longer
//	a nack is sent whatever its id, to the partition that the id names   failover.go                TestATopicIsOursAgainstTheBrokersWord
//	an acknowledgement that races with Close has no answer               consumer.go                TestCloseJoinsAcknowledgements
//	a MessageCrypto gets the metadata before it is written               below                      TestDeadLettersKeepTheirSchema, TestCopiesKeepTheKindOfAKey
//	a refused message is told in the log alone; its producer then        refused.go                 TestTopicRefusesOneMessage
//	  hears nothing more
//	chunks whose context ended keep their room in the window             sends.go                   TestChunksGiveTheirRoomBack
//	one message that is too large takes its batch with it                sends.go                   TestOneOfABatchIsTooLarge
//	an empty payload is thrown away as corrupt, a null value is not      copies.go                  TestCopyOfAnEmptyBodyCanBeReceived
//	an encrypted message comes again for ever, unless it is asked to     open.go                    TestEncryptedMessage
//	  pass it on
//	clients take turns with the hosts of a URL, the dead ones too        hosts.go                   TestOneLivingHostIsEnough
//	a client that is closed before its producers and consumers can hang  broker.go                  TestCloseUnderARunningService
//	a message in chunks leaves a goroutine until ChunkWait is over, and  consumer.go, main_test.go  TestAClosedSessionHoldsNoBodies
//	  that holds its consumer
//	of more than 100 incomplete messages in chunks the oldest is         open.go                    TestManyMessagesInChunksAtOnce
//	  dropped, unless MaxPendingChunkedMessage is under 0
const (
	libraryPath    = "github.com/apache/pulsar-client-go"
	libraryVersion = "v0.21.0"
)

// What the library writes around what the broker says.
const (
	// serverError begins an answer of the broker: its word and its sentence follow.
	serverError = "server error: "
	// ackError begins the broker's answer to an acknowledgement.
	ackError = "ack response error: "
	// connectionClosed is the whole error of an acknowledgement whose connection broke.
	connectionClosed = "connection closed"
	// connectionError is the whole error of a request that found no connection; the library logs why.
	connectionError = "connection error"
	// tooLarge is in the error of a message, or a batch, whose body and properties
	// together are larger than the broker takes.
	tooLarge = "exceeds MaxMessageSize"
	// timedOut is in the error of a request without an answer.
	timedOut = "timed out"
)

// What the library says in its log and nowhere else in time.
const (
	// refusedSend is the format of its line about a message that the broker refuses; its
	// arguments are the broker's word and sentence.
	refusedSend = "Received send error from server: [%v] : [%s]"
	// discarded is its line about a message that it acknowledges unseen.
	discarded = "Discarding corrupted message"
	// closedByBroker is its line about a consumer that the broker has closed; the
	// logger's field consumerField has the consumer's name.
	closedByBroker = "connection closed and send to connectClosedCh"
	consumerField  = "name"
	// notDialed, noHandshake and notTaken are its lines about a connection that it does not get, the last a format; the
	// logger's fields hostField and causeField have the address and the error.
	notDialed   = "Failed to connect to broker."
	noHandshake = "Failed to perform initial handshake"
	notTaken    = "Failed to establish connection with broker: '%s'"
	hostField   = "remote_addr"
	causeField  = "error"
)

// The broker's words: the names of the protocol's ServerError.
const (
	wordAuthentication   = "AuthenticationError"
	wordAuthorization    = "AuthorizationError"
	wordNotAllowed       = "NotAllowedError"
	wordConsumerBusy     = "ConsumerBusy"
	wordProducerBusy     = "ProducerBusy"
	wordTopicNotFound    = "TopicNotFound"
	wordNoSubscription   = "SubscriptionNotFound"
	wordTerminated       = "TopicTerminatedError"
	wordInvalidTopic     = "InvalidTopicName"
	wordSchema           = "IncompatibleSchema"
	wordVersion          = "UnsupportedVersionError"
	wordQuotaError       = "ProducerBlockedQuotaExceededError"
	wordQuotaException   = "ProducerBlockedQuotaExceededException"
	wordNotReady         = "ServiceNotReady"
	wordMetadata         = "MetadataError"
	wordPersistence      = "PersistenceError"
	wordTooManyRequests  = "TooManyRequests"
	wordConsumerNotFound = "ConsumerNotFound"
	wordConsumerAssign   = "ConsumerAssignError"
	wordProducerFenced   = "ProducerFenced"
	wordUnknown          = "UnknownError"
	wordChecksum         = "ChecksumError"
	saidOtherType        = "Subscription is of different type"
	saidConsumersTopic   = "Topic reached max consumers limit"
	saidConsumersSub     = "Subscription reached max consumers limit"
	saidProducers        = "reached max producers limit"
	saidSubscriptions    = "maximum number of subscriptions"
	saidTopics           = "maximum number of topics"
	saidPermission       = "permission"
	saidNotPartitioned   = "is already a non-partitioned topic"
	saidPartitioned      = "is a partitioned topic"
	saidMessageSize      = "maximum message size"
	saidDelivery         = "delivery delay"
	saidType             = "doesn't support"
	saidStored           = "Durable subscription with the same name" // there is one that is stored
	saidUnstored         = "NonDurable subscription with the same name"
)

// serverErrors are the words that the library passes on alone, in the error of a look-up.
var serverErrors = map[string]bool{
	wordAuthentication: true, wordAuthorization: true, wordNotAllowed: true, wordConsumerBusy: true, wordProducerBusy: true, wordTopicNotFound: true,
	wordNoSubscription: true, wordTerminated: true, wordInvalidTopic: true, wordSchema: true, wordVersion: true, wordQuotaError: true,
	wordQuotaException: true, wordNotReady: true, wordMetadata: true, wordPersistence: true, wordTooManyRequests: true, wordConsumerNotFound: true,
	wordConsumerAssign: true, wordProducerFenced: true, wordUnknown: true, wordChecksum: true,
}

// codes are the protocol's numbers of ServerError.
var codes = []string{
	wordUnknown, wordMetadata, wordPersistence, wordAuthentication, wordAuthorization, wordConsumerBusy, wordNotReady, wordQuotaError,
	wordQuotaException, wordChecksum, wordVersion, wordTopicNotFound, wordNoSubscription, wordConsumerNotFound, wordTooManyRequests, wordTerminated,
	wordProducerBusy, wordInvalidTopic, wordSchema, wordConsumerAssign, "TransactionCoordinatorNotFound", "InvalidTxnStatus", wordNotAllowed,
	"TransactionConflict", "TransactionNotFound", wordProducerFenced,
}

// answer is what the broker said in an error: its word for what is wrong, and
// its sentence about it.
type answer struct{ word, sentence string }

// answers are the broker's in an error. Only its own words count: names of topics stand
// in the same text and may look like them. What the library says by itself is none.
func answers(err error) (all []answer) {
	switch e := err.(type) {
	case interface{ Unwrap() []error }:
		for _, part := range e.Unwrap() {
			all = append(all, answers(part)...)
		}
		return all
	case interface{ Unwrap() error }:
		if part := e.Unwrap(); part != nil {
			return answers(part)
		}
	}
	text := err.Error()
	_, said, ok := strings.Cut(text, serverError)
	if !ok {
		said, ok = strings.CutPrefix(text, ackError)
	}
	if !ok {
		said = text
	}
	word, sentence, _ := strings.Cut(said, ": ")
	if !ok && !serverErrors[word] {
		return nil
	}
	return []answer{{word, sentence}}
}

// ofSchema reports whether the topic does not take a message's schema. The library
// gives the broker's sentence without its word then.
func ofSchema(err error) bool {
	return errors.Is(err, client.ErrSchema) && !strings.Contains(err.Error(), connectionClosed) && !strings.Contains(err.Error(), timedOut)
}

// ofMessage reports whether the library refuses a message itself.
func ofMessage(err error) bool {
	for _, e := range []error{client.ErrMessageTooLarge, client.ErrMetaTooLarge, client.ErrInvalidMessage, client.ErrFailAddToBatch} {
		if errors.Is(err, e) {
			return true
		}
	}
	return strings.Contains(err.Error(), tooLarge)
}

// answered reports whether an acknowledgement's error is the broker's answer.
func answered(err error) bool { return strings.HasPrefix(err.Error(), ackError) }

// cutOff reports whether the connection broke before the answer came.
func cutOff(err error) bool { return err.Error() == connectionClosed }

// unconnected reports whether a request found no connection.
func unconnected(err error) bool { return strings.Contains(err.Error(), connectionError) }

// dropFromBatch takes a message off the set of what is left of its batch, which the library keeps. That
// sends something only if it was the last: another must be on the set, which one is that was never tried.
func dropFromBatch(id client.MessageID) bool {
	one, ok := id.(interface{ Ack() error })
	return ok && one.Ack() == nil
}

// inChunks reports whether a message was published in chunks.
func inChunks(id client.MessageID) bool { return id.BatchIdx() < 0 }

// fieldsToPermits lead from the id of a message in a batch to the number of messages that its consumer may still ask for.
var fieldsToPermits = []string{"consumer", "availablePermits", "permits"}

// permitsOf is that number; nil should there be none.
func permitsOf(id client.MessageID) permits { return permitsAt(reflect.ValueOf(id), fieldsToPermits) }

// permitsAt follows a path of fields to that number.
func permitsAt(at reflect.Value, path []string) permits {
	for _, name := range path {
		if at = fieldOf(at, name); !at.IsValid() {
			return nil
		}
	}
	found, _ := variable(at).(permits)
	return found
}

// fieldQueue holds the prefetched messages in the consumer of one partition.
const fieldQueue = "queueCh"

// dropFetched empties the queues of a closed consumer, one for each partition.
func dropFetched(native client.Consumer) {
	all := partitionConsumers(native)
	for i := 0; all.Kind() == reflect.Slice && i < all.Len(); i++ {
		queue := reflect.Indirect(reflect.ValueOf(variable(fieldOf(all.Index(i), fieldQueue))))
		for more := queue.Kind() == reflect.Chan; more; {
			_, more = queue.TryRecv()
		}
	}
}

// variable is a pointer to a field; nil should there be none.
func variable(field reflect.Value) any {
	if !field.IsValid() || !field.CanAddr() {
		return nil
	}
	return reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Interface()
}

// fieldOf is a field of the struct that v is or leads to; invalid should there be none.
func fieldOf(v reflect.Value, name string) reflect.Value {
	for v.Kind() == reflect.Interface || v.Kind() == reflect.Pointer {
		v = v.Elem()
	}
	if v.Kind() != reflect.Struct {
		return reflect.Value{}
	}
	return v.FieldByName(name)
}

// never is as long as the library's tickers take.
const never = time.Duration(1 << 62)

// noBackoff implements the library's backoff.Policy if it is not to connect again.
type noBackoff struct{}

func (noBackoff) Next() time.Duration       { return 0 }
func (noBackoff) IsMaxBackoffReached() bool { return true }
func (noBackoff) Reset()                    {}

// saidAway are parts of what a broker says, in its answer to a handshake, when it could not ask
// who we are: its authentication plugin needs another service, which is away.
var saidAway = []string{"imed out", "imeout", "onnection refused", "ConnectException", "UnknownHost", "navailable", "onnection reset"}

// What the library has no way to send: it never labels what is published alone with a schema's version,
// and has no keys of bytes. Before it writes a message it hands the metadata to a MessageCrypto, in a
// struct whose only field is that, unexported. So ours encrypts nothing and fills in what is missing.
const (
	// labelProperty and bytesProperty stand in the properties of a message until then: the version, in hex,
	// and that the key is one of bytes.
	labelProperty = internalPrefix + "schema-version"
	bytesProperty = internalPrefix + "key-of-bytes"

	fieldMetadata   protoreflect.Name = "messageMetadata" // in the struct
	fieldProperties protoreflect.Name = "properties"      // in the protocol's MessageMetadata
	fieldLabel      protoreflect.Name = "schema_version"
	fieldBytes      protoreflect.Name = "partition_key_b64_encoded"
)

// metadataWriter is such a MessageCrypto.
type metadataWriter struct{ standard []byte } // the version of what has none of its own; nil: none

func (*metadataWriter) AddPublicKeyCipher([]string, crypto.KeyReader) error { return nil }
func (*metadataWriter) RemoveKeyCipher(string) bool                         { return false }

func (*metadataWriter) Decrypt(_ crypto.MessageMetadataSupplier, payload []byte, _ crypto.KeyReader) ([]byte, error) {
	return payload, nil
}

// Encrypt implements the library's MessageCrypto. A message in chunks comes here for each.
func (w *metadataWriter) Encrypt(_ []string, _ crypto.KeyReader, of crypto.MessageMetadataSupplier, payload []byte) ([]byte, error) {
	m := metadataOf(of)
	if m == nil {
		return payload, nil
	}
	all := m.Descriptor().Fields()
	label, list := all.ByName(fieldLabel), m.Mutable(all.ByName(fieldProperties)).List()
	kept := 0
	for i := range list.Len() {
		pair := list.Get(i).Message()
		of := pair.Descriptor().Fields()
		value := pair.Get(of.ByName("value")).String()
		switch pair.Get(of.ByName("key")).String() {
		case labelProperty:
			if version, err := hex.DecodeString(value); err == nil {
				m.Set(label, protoreflect.ValueOfBytes(version))
			}
			continue
		case bytesProperty:
			m.Set(all.ByName(fieldBytes), protoreflect.ValueOfBool(true))
			continue
		}
		if kept < i {
			list.Set(kept, list.Get(i))
		}
		kept++
	}
	list.Truncate(kept)
	if w.standard != nil && !m.Has(label) {
		m.Set(label, protoreflect.ValueOfBytes(w.standard))
	}
	return payload, nil
}

// metadataOf is the protocol's MessageMetadata in what the library hands to a MessageCrypto; nil
// should there be none.
func metadataOf(of crypto.MessageMetadataSupplier) protoreflect.Message {
	v := reflect.ValueOf(of)
	if v.Kind() != reflect.Pointer || v.IsNil() || v.Elem().Kind() != reflect.Struct {
		return nil
	}
	field := v.Elem().FieldByName(string(fieldMetadata))
	if !field.IsValid() || field.Kind() != reflect.Pointer || field.IsNil() {
		return nil
	}
	m, ok := reflect.NewAt(field.Type(), unsafe.Pointer(field.UnsafeAddr())).Elem().Interface().(proto.Message)
	if !ok {
		return nil
	}
	return m.ProtoReflect()
}
