package rabbit

import (
	"fmt"
	"math"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"

	amqp "github.com/rabbitmq/amqp091-go"
)

// This file parses Config.URLs. A badly escaped password can end up in any part of a parsed URL,
// so a URL that could be read in two ways is rejected, and no error quotes the URL.

// node is one parsed URL, combined with the Config settings that a URL can override.
type node struct {
	addr        string   // host:port, for logs and errors
	uri         amqp.URI // holds the password: never print it
	heartbeat   time.Duration
	dialTimeout time.Duration
	frameMax    int
	ignored     []ignoredSetting
}

// urlProblem says why a URL is rejected.
type urlProblem struct{ reason, fix string }

// ignoredSetting is a setting that has no effect. New logs a warning for each.
type ignoredSetting struct{ name, reason, hint string }

const (
	urlForm    = `use the form "amqp://user:password@host:5672/vhost"`
	urlEscapes = urlForm + ` and percent-encode special characters in the user, password and vhost (@ is %40, : is %3A, / is %2F, ? is %3F, # is %23, % is %25)`

	minFrameMax     = 4096    // the protocol's minimum
	defaultFrameMax = 1 << 17 // the default of the server and of amqp091-go
)

// fileParameters are the query parameters that hold a path, which may contain an @.
var fileParameters = []string{"cacertfile", "certfile", "keyfile"}

// parseNode parses a URL. config has no defaults applied yet.
func parseNode(raw string, config *Config) (node, *urlProblem) {
	if problem := checkURLSyntax(raw); problem != nil {
		return node{}, problem
	}
	raw, _, hasFragment := strings.Cut(raw, "#")
	address, query, _ := strings.Cut(raw, "?")
	u, err := url.Parse(address)
	if err != nil {
		return node{}, &urlProblem{"not a valid URL: bad host, port or escape sequence", urlEscapes}
	}
	uri, err := amqp.ParseURI(address)
	_, hasPassword := u.User.Password()
	switch {
	case err != nil || uri.Port < 1 || uri.Port > math.MaxUint16:
		return node{}, &urlProblem{"the port is not between 1 and 65535", urlEscapes}
	case !hasPassword && strings.Contains(uri.Username, ":"):
		return node{}, &urlProblem{"the colon between user and password is percent-encoded", "encode the user and the password separately"}
	case len(uri.Vhost) > maxShort:
		return node{}, &urlProblem{"the vhost is longer than 255 bytes", urlForm}
	}
	n := node{
		addr: net.JoinHostPort(uri.Host, strconv.Itoa(uri.Port)), uri: uri,
		heartbeat: defaultHeartbeat, dialTimeout: defaultDialTimeout, frameMax: defaultFrameMax,
	}
	if config.Heartbeat != 0 {
		n.heartbeat = config.Heartbeat
	}
	if config.DialTimeout != 0 {
		n.dialTimeout = config.DialTimeout
	}
	if problem := n.readQuery(query, config); problem != nil {
		return node{}, problem
	}
	if hasFragment {
		n.ignore("URL fragment", "the URL ends at an unescaped #", "remove the rest, or write # as %23")
	}
	n.noteConflicts(config, hasPassword)
	return n, nil
}

// checkURLSyntax rejects the URLs that net/url would split in the wrong place.
func checkURLSyntax(raw string) *urlProblem {
	scheme, rest, found := strings.Cut(raw, "://")
	if !found || !strings.EqualFold(scheme, "amqp") && !strings.EqualFold(scheme, "amqps") {
		return &urlProblem{`the URL does not begin with "amqp://" or "amqps://"`, urlForm}
	}
	lower := strings.ToLower(rest)
	beforeFragment, fragment, _ := strings.Cut(rest, "#")
	switch {
	case strings.Contains(lower, "amqp://"), strings.Contains(lower, "amqps://"):
		return &urlProblem{"the string contains several URLs", "split it and put one URL per node in Config.URLs"}
	case strings.ContainsFunc(rest, func(r rune) bool { return r == ' ' || unicode.IsControl(r) }):
		return &urlProblem{"not a valid URL: it contains a space, a line break or a control character", "remove the character or percent-encode it"}
	case strings.Contains(fragment, "@"):
		return &urlProblem{"the URL contains an unescaped #", urlEscapes}
	}
	address, query, _ := strings.Cut(beforeFragment, "?")
	authority, path, _ := strings.Cut(address, "/")
	misplaced := strings.Contains(path, "@")
	for parameter := range strings.SplitSeq(query, "&") {
		name, _, _ := strings.Cut(parameter, "=")
		misplaced = misplaced || strings.Contains(parameter, "@") && !slices.Contains(fileParameters, name)
	}
	if misplaced {
		return &urlProblem{"the URL contains an @ after a / or ?, so the end of the password is ambiguous", urlEscapes}
	}
	if host := authority[strings.LastIndex(authority, "@")+1:]; strings.ContainsAny(host, ",;") {
		return &urlProblem{"the URL lists several hosts", "put one URL per node in Config.URLs"}
	}
	return nil
}

var (
	parameterName       = regexp.MustCompile(`^[\w.-]{1,40}$`)
	credentialParameter = regexp.MustCompile(`(?i)^user|login|pass|pwd|secret|token`)
)

// readQuery applies the query parameters in the order in which they are written.
func (n *node) readQuery(query string, config *Config) *urlProblem {
	seen := make(map[string]bool)
	for parameter := range strings.SplitSeq(query, "&") {
		if parameter == "" {
			continue
		}
		name, escaped, _ := strings.Cut(parameter, "=")
		value, err := url.QueryUnescape(escaped)
		switch {
		case credentialParameter.MatchString(name):
			return &urlProblem{"credentials in query parameters are not supported", "put them before the host or use Config.Credentials; load an encrypted key into Config.TLS"}
		case err != nil || !parameterName.MatchString(name) || strings.Contains(escaped, ";"):
			return &urlProblem{"not a valid URL: malformed query", "write it as ?name=value&name=value and percent-encode the values"}
		case seen[name] && name != "auth_mechanism":
			n.ignore(name, "the parameter is repeated and its first value is used", "remove the duplicate")
			continue
		}
		seen[name] = true
		if problem := n.setParameter(name, value, config); problem != nil {
			return problem
		}
	}
	return nil
}

func (n *node) setParameter(name, value string, config *Config) (problem *urlProblem) {
	number := func(least, most int64, unit string) int64 {
		v, err := strconv.ParseInt(value, 10, 64)
		if err != nil || v < least || v > most {
			problem = &urlProblem{"not a valid URL: invalid " + name, fmt.Sprintf("use a whole number of %s from %d to %d", unit, least, most)}
		}
		return v
	}
	const overridden = "set it in the URL or in Config, not in both"
	switch name {
	case "heartbeat":
		n.heartbeat = time.Duration(number(0, math.MaxUint16, "seconds")) * time.Second
		if config.Heartbeat != 0 && config.Heartbeat != n.heartbeat {
			n.ignore("Config.Heartbeat", "the URL parameter heartbeat overrides it", overridden)
		}
	case "connection_timeout":
		ms, err := strconv.ParseUint(value, 10, 31)
		if err != nil {
			n.ignore(name, "the value is invalid", "use a whole number of milliseconds")
		} else if ms > 0 {
			n.dialTimeout = time.Duration(ms) * time.Millisecond
		}
		if config.DialTimeout != 0 && config.DialTimeout != n.dialTimeout {
			n.ignore("Config.DialTimeout", "the URL parameter connection_timeout overrides it", overridden)
		}
	case "channel_max":
		n.uri.ChannelMax = uint16(number(0, math.MaxUint16, "channels"))
	case "frame_max":
		switch size, err := strconv.ParseUint(value, 10, 31); {
		case err == nil && size == 0: // whatever the server offers
			n.frameMax = amqp.FrameSizeUnlimited
		case err == nil && size >= minFrameMax+headroom:
			n.frameMax = int(size)
		default:
			n.ignore(name, "the value is invalid or too small", fmt.Sprintf("use 0, or a whole number of bytes from %d", minFrameMax+headroom))
		}
	case "auth_mechanism":
		if newMechanism(value, Credentials{}, nil) == nil {
			return &urlProblem{"unknown auth_mechanism", "use plain, amqplain or external"}
		}
		n.uri.AuthMechanism = append(n.uri.AuthMechanism, value)
	case "cacertfile", "certfile", "keyfile", "server_name_indication", "verify":
		n.setTLSParameter(name, value, config)
	default:
		n.ignore(name, "unknown URL parameter",
			"remove it; supported are heartbeat, connection_timeout, channel_max, frame_max, auth_mechanism, cacertfile, certfile, keyfile and server_name_indication")
	}
	return problem
}

const (
	plaintextReason = "the URL begins with amqp://, so the connection and the login are not encrypted"
	plaintextHint   = "use amqps:// (default port 5671)"
)

func (n *node) setTLSParameter(name, value string, config *Config) {
	switch {
	case !n.secure():
		n.ignore(name, plaintextReason, plaintextHint)
	case config.TLS != nil:
		n.ignore(name, "Config.TLS overrides the TLS parameters of the URL", "configure TLS in one place")
	case name == "cacertfile":
		n.uri.CACertFile = value
	case name == "certfile":
		n.uri.CertFile = value
	case name == "keyfile":
		n.uri.KeyFile = value
	case name == "server_name_indication":
		n.uri.ServerName = value
	case value != "verify_peer":
		n.ignore(name, "the server certificate is always verified", "set cacertfile, or use Config.TLS")
	}
}

// noteConflicts records the settings that another setting makes ineffective.
func (n *node) noteConflicts(config *Config, hasPassword bool) {
	if config.TLS != nil && !n.secure() {
		n.ignore("Config.TLS", plaintextReason, plaintextHint)
	}
	if (n.uri.CertFile == "") != (n.uri.KeyFile == "") {
		name := "certfile"
		if n.uri.CertFile == "" {
			name = "keyfile"
		}
		n.ignore(name, "a client certificate needs both certfile and keyfile", "set both; they may name the same file")
	}
	const external = "auth_mechanism=external logs in with the client certificate"
	switch onlyExternal := len(n.uri.AuthMechanism) == 1 && strings.EqualFold(n.uri.AuthMechanism[0], "external"); {
	case onlyExternal && config.Credentials != nil:
		n.ignore("Config.Credentials", external, "remove one of the two")
	case onlyExternal && hasPassword:
		n.ignore("URL password", external, "remove one of the two")
	case config.Credentials != nil && hasPassword:
		n.ignore("URL password", "Config.Credentials overrides it", "remove the password from the URL")
	}
}

func (n *node) ignore(name, reason, hint string) {
	n.ignored = append(n.ignored, ignoredSetting{name, reason, hint})
}

func (n *node) secure() bool { return n.uri.Scheme == "amqps" }
