package wire

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
)

// Names of the protocol's ServerError codes.
const (
	AuthenticationError    = "AuthenticationError"
	AuthorizationError     = "AuthorizationError"
	ConsumerAssignError    = "ConsumerAssignError"
	ConsumerBusy           = "ConsumerBusy"
	ConsumerNotFound       = "ConsumerNotFound"
	IncompatibleSchema     = "IncompatibleSchema"
	InvalidTopicName       = "InvalidTopicName"
	MetadataError          = "MetadataError"
	NotAllowed             = "NotAllowedError"
	PersistenceError       = "PersistenceError"
	ProducerBusy           = "ProducerBusy"
	ProducerFenced         = "ProducerFenced"
	QuotaExceededError     = "ProducerBlockedQuotaExceededError"
	QuotaExceededException = "ProducerBlockedQuotaExceededException"
	ServiceNotReady        = "ServiceNotReady"
	SubscriptionNotFound   = "SubscriptionNotFound"
	TooManyRequests        = "TooManyRequests"
	TopicNotFound          = "TopicNotFound"
	TopicTerminated        = "TopicTerminatedError"
	UnsupportedVersion     = "UnsupportedVersionError"
)

// codes lists the names by their number.
var codes = []string{
	"UnknownError", MetadataError, PersistenceError, AuthenticationError, AuthorizationError,
	ConsumerBusy, ServiceNotReady, QuotaExceededError, QuotaExceededException, "ChecksumError",
	UnsupportedVersion, TopicNotFound, SubscriptionNotFound, ConsumerNotFound, TooManyRequests,
	TopicTerminated, ProducerBusy, InvalidTopicName, IncompatibleSchema, ConsumerAssignError,
	"TransactionCoordinatorNotFound", "InvalidTxnStatus", NotAllowed, "TransactionConflict",
	"TransactionNotFound", ProducerFenced,
}

// IsCode reports whether name is the name of a ServerError code.
func IsCode(name string) bool { return slices.Contains(codes, name) }

// ServerError is an error response from a broker.
type ServerError struct {
	Code    string // such as TopicNotFound
	Message string
}

// Error formats the response as the client library does, so users see one form.
func (e *ServerError) Error() string { return "server error: " + e.Code + ": " + e.Message }

// serverError reads an error from two fields of a response.
func serverError(response Fields, code, text protowire.Number) *ServerError {
	n := response.Varint(code)
	name := fmt.Sprintf("ServerError%d", n)
	if n < uint64(len(codes)) {
		name = codes[n]
	}
	return &ServerError{Code: name, Message: response.text(text)}
}

// decodeError decodes a CommandError.
func decodeError(body []byte) error {
	const codeField, messageField = 2, 3
	response, err := Decode(body)
	if err != nil {
		return err
	}
	return serverError(response, codeField, messageField)
}
