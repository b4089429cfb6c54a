// Package loopback recognizes the addresses that lead only to this machine.
package loopback

import (
	"net/netip"
	"net/url"
	"strings"
)

// Is reports whether address, a host with an optional port, is localhost or a loopback IP address.
// It never resolves a name, because the name's owner decides where it leads.
func Is(address string) bool {
	host := (&url.URL{Host: address}).Hostname()
	ip, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && ip.IsLoopback()
}
