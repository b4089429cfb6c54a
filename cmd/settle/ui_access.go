package main

import (
	"cmp"
	"crypto/rand"
	"net"
	"net/http"
	"net/url"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle/internal/ops/uitoken"
	"github.com/settlemq/settle/internal/ops/userinput"
	"github.com/settlemq/settle/settleui"
)

// This file decides who may use `settle ui`. Every user of the machine can reach its port, so a browser
// needs the token of the printed link, unless a proxy authenticates.

// uiAccess is where the UI listens, and whom it accepts. It has either a token or a proxy.
type uiAccess struct {
	address string
	token   uitoken.Token
	proxy   *url.URL // as browsers open it
}

func uiAccessOf(cmd *cli.Command) (a uiAccess, err error) {
	a.address, err = loopbackAddress(cmd.String("listen"))
	token, proxy := cmd.String("ui-token"), cmd.String("auth-proxy")
	switch {
	case err != nil:
		return a, err
	case proxy == "":
		a.token = uitoken.Token(cmp.Or(token, rand.Text()))
		return a, nil
	case token != "":
		return a, usageErrorf("-auth-proxy turns the token off, but -ui-token or SETTLE_UI_TOKEN sets one; remove either")
	}
	a.proxy, err = url.Parse(strings.ToLower(proxy))
	if err != nil || a.proxy.Hostname() == "" || a.proxy.Scheme != "http" && a.proxy.Scheme != "https" {
		return a, usageErrorf("invalid -auth-proxy; write the URL at which browsers open the proxy, such as https://jobs.example.com")
	}
	return a, nil
}

// loopbackAddress validates -listen.
func loopbackAddress(text string) (string, error) {
	host, port, err := net.SplitHostPort(text)
	switch {
	case err != nil:
		return "", usageErrorf("invalid -listen %q; write 127.0.0.1:8080", text)
	case !userinput.IsLoopback(text):
		return "", usageErrorf("-listen %q is not a loopback address, and the UI has no TLS; write 127.0.0.1:%s, and use an SSH tunnel or -auth-proxy", text, port)
	case strings.EqualFold(host, "localhost"):
		host = "127.0.0.1"
	}
	return net.JoinHostPort(host, port), nil
}

// link returns the URL that opens the UI.
func (a uiAccess) link(listening net.Addr) string {
	link := "http://" + listening.String() + "/"
	if a.proxy == nil {
		link += "?" + a.token.Query()
	}
	return link
}

// handler returns the UI behind the access rule.
func (a uiAccess) handler(o settleui.Options) http.Handler {
	o.Allow = func(*http.Request) bool { return true } // it gets only the requests that pass below
	if a.proxy != nil {
		o.TrustedOrigins = []string{a.proxy.Scheme + "://" + a.proxy.Host}
	}
	ui := settleui.NewStandalone(o)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "no-store")
		switch {
		case !a.answersAs(r.Host):
			http.Error(w, "settle ui answers only as localhost, a loopback address or the host of -auth-proxy; open the URL that it printed", http.StatusForbidden)
		case a.proxy != nil:
			ui.ServeHTTP(w, r)
		default:
			if err := a.token.Serve(w, r, ui); err != nil {
				http.Error(w, err.Error()+"; open the link that settle ui printed when it started; "+uitoken.TunnelHint, http.StatusForbidden)
			}
		}
	})
}

// answersAs reports whether the UI has that Host. Otherwise a web page could read the UI by pointing its
// own name at the loopback address (DNS rebinding). Any port is accepted, for tunnels.
func (a uiAccess) answersAs(host string) bool {
	return userinput.IsLoopback(host) || a.proxy != nil && strings.EqualFold((&url.URL{Host: host}).Hostname(), a.proxy.Hostname())
}
