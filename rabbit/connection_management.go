package rabbit

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"slices"
)

// managementTransport returns the transport for the management API at address. It has the Broker's TLS
// settings, except for the server name, which is that of the AMQP host.
func managementTransport(config *Config, nodes []node, address *url.URL) (*http.Transport, *urlProblem) {
	transport := &http.Transport{DialContext: config.Dial, DisableKeepAlives: true, TLSHandshakeTimeout: managementTimeout}
	withFiles := slices.IndexFunc(nodes, func(n node) bool { return n.hasFiles() })
	switch {
	case config.TLS == nil && withFiles < 0:
	case address.Scheme != "https":
		return nil, &urlProblem{
			"the TLS settings have no effect on an http:// URL, so its password would be sent unencrypted",
			"use https:// (default port 15671), or remove the management URL",
		}
	case config.TLS != nil:
		transport.TLSClientConfig = config.TLS.Clone()
		transport.TLSClientConfig.ServerName = ""
	default:
		transport.DialTLSContext = func(ctx context.Context, network, hostPort string) (net.Conn, error) {
			// The API is often behind a proxy with a public certificate.
			roots, err := x509.SystemCertPool()
			if err != nil {
				return nil, fmt.Errorf("cannot load the system's root certificates: %w", err)
			}
			secure, err := nodes[withFiles].loadFiles(roots)
			if err != nil {
				return nil, err
			}
			secure.ServerName = address.Hostname()
			ctx, cancel := context.WithTimeout(ctx, managementTimeout)
			defer cancel()
			socket, err := config.Dial(ctx, network, hostPort)
			if err != nil {
				return nil, err
			}
			encrypted := tls.Client(socket, secure)
			if err := encrypted.HandshakeContext(ctx); err != nil {
				socket.Close()
				return nil, err
			}
			return encrypted, nil
		}
	}
	return transport, nil
}
