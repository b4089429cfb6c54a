package userinput

import (
	"net/netip"
	"net/url"
	"strings"
)

// This file recognizes the addresses that lead only to this machine.

// IsLoopback reports whether address, a host with an optional port, is localhost or a loopback IP address.
// It never resolves a name, because the name's owner decides where it leads.
func IsLoopback(address string) bool {
	host := (&url.URL{Host: address}).Hostname()
	ip, err := netip.ParseAddr(host)
	return strings.EqualFold(host, "localhost") || err == nil && ip.IsLoopback()
}
