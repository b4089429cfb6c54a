package pulsar

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/settlemq/settle/pulsar/internal/wire"
)

// Protocol numbers for mock brokers and proxies, from PulsarApi.proto.
const (
	commandConnect        = 2
	commandConnected      = 3
	commandMessage        = 9
	commandSuccess        = 13
	commandError          = 14
	commandProducerAnswer = 17
	commandMetadata       = 21
	commandMetadataAnswer = 22
	commandLookUp         = 23
	commandLookUpAnswer   = 24
	commandStatsAnswer    = 26
	commandLastAnswer     = 30

	connectAuthData, connectAuthName, connectProxyTo = 3, 5, 6
	connectedLimit                                   = 3
	foundURL, foundTLS, foundState, foundProxied     = 1, 2, 3, 8
	foundError                                       = 6
	foundThere, foundFailed                          = 1, 2
	errorCode, errorMessage                          = 2, 3
	authenticationError, serviceNotReady             = 3, 6
	metadataError, tooManyRequests                   = 1, 14
	subscribeDurable                                 = 8
	statsBacklog                                     = 15
	messageAt                                        = 2
	metaBinaryKey                                    = 17
)

func withNumber(to []byte, n protowire.Number, v uint64) []byte {
	return protowire.AppendVarint(protowire.AppendTag(to, n, protowire.VarintType), v)
}

func withText(to []byte, n protowire.Number, v string) []byte {
	return protowire.AppendString(protowire.AppendTag(to, n, protowire.BytesType), v)
}

func isNonDurable(subscribe wire.Fields) bool {
	return subscribe.Has(subscribeDurable) && subscribe.Varint(subscribeDurable) == 0
}

func frame(kind uint64, body []byte) []byte { return wire.Frame{Type: kind, Body: body}.Encode() }

func errorFrame(code uint64, message string) []byte {
	return frame(commandError, withText(withNumber(nil, errorCode, code), errorMessage, message))
}

var (
	connected    = frame(commandConnected, withText(nil, 1, "Pulsar Server4.0.7"))
	authRejected = errorFrame(authenticationError, "Failed to authentication token")
	subscribed   = frame(commandSuccess, nil)
)
