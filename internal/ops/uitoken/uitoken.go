// Package uitoken is the default access rule of the web UI, in a service and in `settle ui`. A request
// needs a loopback peer and a token. The peer alone proves nothing, because every user of the machine has
// one, and so does every client of a proxy on it.
//
// A browser presents the token once, in a link, and gets a cookie for its further requests.
package uitoken

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/hex"
	"errors"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"

	"github.com/settlemq/settle/internal/ops/userinput"
)

// Variable is the environment variable that sets the token.
const Variable = "SETTLE_UI_TOKEN"

const parameter = "token"

// The errors of a request that is local, but has no valid token.
var (
	ErrToken      = errors.New("the token is missing or outdated")
	ErrWrongToken = errors.New("the token in the address is wrong or outdated (in a token, write # as %23 and % as %25)")
)

// TunnelHint completes the advice to open a link, which has the port on which the process listens.
const TunnelHint = "behind a tunnel or kubectl port-forward, use localhost and the tunnel's port in the link"

// random is shared by all UIs of the process, because those on one port share a cookie.
var random = sync.OnceValue(rand.Text)

// Token is the secret that opens a UI. It must not be empty.
type Token string

// OfProcess returns the value of [Variable], or else a random token that lasts until the process exits.
func OfProcess() (t Token, isRandom bool) {
	if text := os.Getenv(Variable); text != "" {
		return Token(text), false
	}
	return Token(random()), true
}

// Query returns the query, without its question mark, of the link that opens the UI.
func (t Token) Query() string { return parameter + "=" + url.QueryEscape(string(t)) }

// Cookie returns the cookie that admits a browser's requests to host. Its name contains the port, because
// a browser shares its cookies among the ports of a host.
func (t Token) Cookie(host string) *http.Cookie {
	return &http.Cookie{
		Name: "settle_ui_" + (&url.URL{Host: host}).Port(), Value: t.digest(),
		Path: "/", HttpOnly: true, SameSite: http.SameSiteLaxMode,
	}
}

// Serve passes r to ui if it has the cookie. If r opens the link, Serve sets the cookie and redirects to
// the same page without the token. Otherwise it writes no response, and returns the reason, which
// reveals nothing about the service.
func (t Token) Serve(w http.ResponseWriter, r *http.Request, ui http.Handler) error {
	if !userinput.IsLoopback(r.RemoteAddr) {
		return errors.New("its peer is not a loopback address")
	}
	// A web page can point its own name at the loopback address (DNS rebinding).
	if !userinput.IsLoopback(r.Host) {
		return errors.New("its Host is not localhost or a loopback address")
	}
	cookie := t.Cookie(r.Host)
	if rest, found := t.cutFrom(r.URL.RawQuery); r.Method == http.MethodGet && found {
		http.SetCookie(w, cookie)
		query := (&url.URL{RawQuery: rest}).Query()
		query.Del(parameter) // so that the address bar can be shared
		w.Header().Set("Cache-Control", "no-store")
		w.Header().Set("Location", "?"+query.Encode())
		w.WriteHeader(http.StatusSeeOther)
		return nil
	}
	if sent, err := r.Cookie(cookie.Name); err != nil || !t.hasDigest(sent.Value) {
		if r.Method == http.MethodGet && strings.Contains("&"+r.URL.RawQuery, "&"+parameter+"=") {
			return ErrWrongToken
		}
		return ErrToken
	}
	ui.ServeHTTP(w, r)
	return nil
}

// cutFrom reports whether a query has the token, and returns the query without it. A token that was pasted
// may contain "&", and then extends to the end of the query.
func (t Token) cutFrom(query string) (rest string, found bool) {
	before, pasted, _ := strings.Cut("&"+query, "&"+parameter+"=")
	if value, after, _ := strings.Cut(pasted, "&"); t.isSpelled(value) {
		return before + "&" + after, true
	}
	return before, t.isSpelled(pasted)
}

// isSpelled reports whether text is the token: percent-encoded, unchanged, or as a browser sends it after it was
// pasted. A browser encodes some characters, but leaves the "+" of base64, which a query would read as a space.
func (t Token) isSpelled(text string) bool {
	is := func(text string, err error) bool { return err == nil && t.hasDigest(Token(text).digest()) }
	return is(url.QueryUnescape(text)) || is(text, nil) || is(url.PathUnescape(text))
}

// digest returns the token in a form that a cookie can hold, whatever its characters.
func (t Token) digest() string {
	sum := sha256.Sum256([]byte(t))
	return hex.EncodeToString(sum[:])
}

func (t Token) hasDigest(digest string) bool {
	return subtle.ConstantTimeCompare([]byte(digest), []byte(t.digest())) == 1
}
