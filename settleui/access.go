package settleui

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/settlemq/settle/internal/loopback"
)

// IsLocal reports whether r comes directly from this machine: its peer is a loopback address, its Host is
// localhost or a loopback address, and it has no forwarding header, such as Forwarded, X-Forwarded-For,
// X-Real-IP or Via. Requests through "kubectl port-forward" or an SSH tunnel are local.
//
// It is the default of [Options].Allow. Call it there to accept local requests in addition to others.
func IsLocal(r *http.Request) bool { return checkLocal(r) == nil }

// checkLocal returns why r is not local.
func checkLocal(r *http.Request) error {
	if !loopback.Is(r.RemoteAddr) {
		return errors.New("its peer is not a loopback address")
	}
	if !loopback.Is(r.Host) { // a web page can point its own name at the loopback address (DNS rebinding)
		return errors.New("its Host is not localhost or a loopback address")
	}
	for name := range r.Header {
		if isForwardingHeader(name) {
			return fmt.Errorf("it has the forwarding header %s", cut(name, excerptSize))
		}
	}
	return nil
}

// isForwardingHeader reports whether proxies add the header. Many have their own name for the client's
// address, such as CF-Connecting-IP, so it matches families of names.
func isForwardingHeader(name string) bool {
	name = strings.ToLower(name)
	return name == "via" || name == "x-envoy-external-address" || strings.Contains(name, "forwarded") || strings.HasSuffix(name, "-ip")
}

// checkAccess returns why r may not use the UI at all. The text reveals nothing about the service.
func (s *server) checkAccess(r *http.Request) error {
	if s.options.Allow != nil {
		if !s.options.Allow(r) {
			return errors.New("settleui: Options.Allow rejected this request")
		}
		return nil
	}
	if err := checkLocal(r); err != nil {
		return fmt.Errorf("settleui: request rejected because %w. By default the web UI serves only its own machine: "+
			"open it as localhost, through kubectl port-forward or an SSH tunnel, or set Options.Allow to accept the users of your login", err)
	}
	return nil
}
