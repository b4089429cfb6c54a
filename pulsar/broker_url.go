package pulsar

import (
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strconv"
	"strings"
	"unicode"

	"github.com/settlemq/settle"
)

const (
	plainPort  = "6650"
	securePort = "6651"
)

// parseURL returns the addresses in a service URL and whether they use TLS, or the reason why the
// URL is invalid. A malformed URL can hold a secret anywhere, so the reason never quotes it.
func parseURL(given string) (hosts []string, secure bool, reason string) {
	if given == "" {
		return nil, false, "it is empty"
	}
	scheme, rest, ok := strings.Cut(given, "://")
	if !ok {
		return nil, false, "it has no scheme"
	}
	port := plainPort
	switch strings.ToLower(scheme) {
	case "pulsar":
	case "pulsar+ssl":
		secure = true
		port = securePort
	case "http", "https":
		return nil, false, "it is an HTTP address, not the broker's binary protocol address"
	default:
		return nil, false, "its scheme is not pulsar or pulsar+ssl"
	}
	rest = strings.TrimSuffix(rest, "/")
	switch {
	case strings.Contains(rest, "@"):
		return nil, false, "it contains a user or password, which Pulsar takes from Config.Token or Config.Authentication"
	case strings.ContainsAny(rest, "?#"):
		return nil, false, "it contains a query or fragment, but all settings belong in Config"
	case strings.Contains(rest, "://"):
		return nil, false, "it repeats the scheme, but only the first host takes one"
	case strings.Contains(rest, "/"):
		return nil, false, "it contains a path, but the tenant and namespace belong in the topic name"
	case strings.Contains(rest, ";"):
		return nil, false, "it contains a semicolon, but hosts are separated by commas"
	case strings.ContainsFunc(rest, unicode.IsSpace):
		return nil, false, "it contains white space"
	}
	for i, host := range strings.Split(rest, ",") {
		u, err := url.Parse("pulsar://" + host)
		if err != nil || !isHostName(u.Hostname()) {
			return nil, false, fmt.Sprintf("host %d is not in the form host or host:port", i+1)
		}
		at := port
		if u.Port() != "" {
			at = u.Port()
			if n, err := strconv.ParseUint(at, 10, 16); err != nil || n == 0 {
				return nil, false, fmt.Sprintf("the port of host %d is not between 1 and 65535", i+1)
			}
		}
		hosts = append(hosts, net.JoinHostPort(u.Hostname(), at))
	}
	return hosts, secure, ""
}

// server returns the first host of the URL, or the zero Server if b did not come from New.
func (b *Broker) server() settle.Server {
	if b == nil || len(b.hosts) == 0 {
		return settle.Server{}
	}
	host, port, _ := net.SplitHostPort(b.hosts[0]) // parseURL has checked it
	n, _ := strconv.Atoi(port)
	return settle.Server{Address: host, Port: n}
}

// isHostName reports whether name is an IP address or can be a DNS name.
func isHostName(name string) bool {
	if _, err := netip.ParseAddr(name); err == nil {
		return true
	}
	return name != "" && !strings.ContainsFunc(name, func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune(".-_", r)
	})
}
