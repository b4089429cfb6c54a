package services

import (
	"strings"
	"testing"
)

// KafkaListener is a listener of a Kafka service other than the one that URL returns, which needs no
// authentication and permits everything.
type KafkaListener string

// The listeners. With SASL, the user "settle" may do everything, and "guest" may do nothing without an
// ACL. A password is the user's name followed by "-secret". OAUTHBEARER takes an unsigned token for
// any user.
const (
	KafkaSASL    KafkaListener = "SASL"
	KafkaTLS     KafkaListener = "TLS"
	KafkaSASLTLS KafkaListener = "SASL_TLS"
	// KafkaProxied directs its clients to KafkaProxy, where nothing listens until a test puts a proxy
	// there (faults.ProxyAt).
	KafkaProxied KafkaListener = "PROXIED"
	KafkaProxy   KafkaListener = "PROXY"
)

// KafkaAddr returns the host:port of a listener.
func KafkaAddr(t testing.TB, s Service, listener KafkaListener) string {
	t.Helper()
	return lookup(t, s, strings.TrimSuffix(variables[s], "ADDR")+string(listener)+"_ADDR")
}

// KafkaFiles returns the directory with the certificate authority of a Kafka service, ca.pem, and the
// key and client certificate of the user "guest", guest.pem.
func KafkaFiles(t testing.TB, s Service) string {
	t.Helper()
	return lookup(t, s, strings.TrimSuffix(variables[s], "ADDR")+"FILES")
}
