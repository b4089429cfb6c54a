package settleui

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/settlemq/settle/internal/ops/uitoken"
	"github.com/settlemq/settle/internal/util/throttle"
)

// This file decides who may use the UI at all.

const (
	linkMessage  = "web UI needs its token"
	linkInterval = time.Minute // between two records of linkMessage
)

// defaultAccess is the rule that applies without Options.Allow.
type defaultAccess struct {
	token    uitoken.Token
	isRandom bool
	links    throttle.Gate
}

// admit passes r to ui if it is allowed. Otherwise it answers r, and reveals nothing about the service.
func (h *handler) admit(w http.ResponseWriter, r *http.Request, ui http.HandlerFunc) {
	if h.options.Allow != nil {
		if h.options.Allow(r) {
			ui(w, r)
		} else {
			forbid(w, "Options.Allow rejected this request")
		}
		return
	}
	const withLogin = "or set Options.Allow to accept the users of your login"
	switch err := h.access.token.Serve(w, r, ui); {
	case errors.Is(err, uitoken.ErrToken), errors.Is(err, uitoken.ErrWrongToken):
		h.logLink(r)
		forbid(w, fmt.Sprintf("request rejected because %v. Open the link that this process logs with the message %q (%s), "+
			"add ?token= and the value of its %s to this address, %s", err, linkMessage, uitoken.TunnelHint, uitoken.Variable, withLogin))
	case err != nil:
		forbid(w, fmt.Sprintf("request rejected because %v. By default the web UI serves only its own machine: "+
			"open it as localhost, through kubectl port-forward or an SSH tunnel, %s", err, withLogin))
	}
}

func forbid(w http.ResponseWriter, reason string) {
	w.Header().Set("Cache-Control", "no-store")
	http.Error(w, "settleui: "+reason, http.StatusForbidden)
}

// logLink logs the link that would have admitted r, whose Host is a loopback address.
func (h *handler) logLink(r *http.Request) {
	if !h.access.links.Allow(linkInterval) {
		return
	}
	link := url.URL{Scheme: "http", Host: r.Host, Path: "/", RawQuery: h.access.token.Query()}
	// The sender chooses the Host. With the port of another local program, the link would hand it the token.
	if own, ok := r.Context().Value(http.LocalAddrContextKey).(net.Addr); ok {
		link.Host = own.String()
	}
	if r.TLS != nil {
		link.Scheme = "https"
	}
	// RequestURI still has the path that http.StripPrefix removes from r.URL.
	if sent, err := url.ParseRequestURI(r.RequestURI); err == nil && len(sent.Path) <= 2*excerptSize {
		link.Path = sent.Path
	}
	hint := "open the link; it works until this process exits"
	// A configured token outlives the process and opens every replica, so it stays out of the log.
	if !h.access.isRandom {
		link.RawQuery = "token=$" + uitoken.Variable
		hint = "open the link with the value of " + uitoken.Variable
	}
	h.logger().WarnContext(r.Context(), linkMessage, "link", link.String(), "hint", hint+"; "+uitoken.TunnelHint)
}
