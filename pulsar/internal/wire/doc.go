// Package wire speaks the parts of Pulsar's binary protocol that pulsar-client-go does not expose.
// It owns framing, protocol numbers and the decoding of responses. A [Conn] is short-lived and runs
// one request at a time. Consuming and publishing go through the client library, never through wire.
//
// Each request names the gap in the client library that it covers, and can be deleted when that gap
// is closed. Choosing hosts, dialing, TLS and retries belong to package pulsar.
//
// The package may import only the standard library and protowire.
package wire
