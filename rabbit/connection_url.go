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
	overridden  []overriddenSetting
}

// urlProblem says why a URL is rejected.
type urlProblem struct{ reason, fix string }

// overriddenSetting is a setting that another one replaces, as documented. New logs a warning for each.
type overriddenSetting struct{ name, by string }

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
	if problem := n.checkLogin(config, hasPassword); problem != nil {
		return node{}, problem
	}
	return n, nil
}

// checkURLSyntax rejects the URLs that net/url would split in the wrong place.
func checkURLSyntax(raw string) *urlProblem {
	scheme, rest, found := strings.Cut(raw, "://")
	if !found || !strings.EqualFold(scheme, "amqp") && !strings.EqualFold(scheme, "amqps") {
		return &urlProblem{`the URL does not begin with "amqp://" or "amqps://"`, urlForm}
	}
	lower := strings.ToLower(rest)
	switch {
	case strings.Contains(lower, "amqp://"), strings.Contains(lower, "amqps://"):
		return &urlProblem{"the string contains several URLs", "split it and put one URL per node in Config.URLs"}
	case strings.ContainsFunc(rest, func(r rune) bool { return r == ' ' || unicode.IsControl(r) }):
		return &urlProblem{"not a valid URL: it contains a space, a line break or a control character", "remove the character or percent-encode it"}
	case strings.Contains(rest, "#"):
		return &urlProblem{"the URL contains an unescaped #", urlEscapes}
	}
	address, query, _ := strings.Cut(rest, "?")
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
	seen := make(map[string]string)
	for parameter := range strings.SplitSeq(query, "&") {
		if parameter == "" {
			continue
		}
		name, escaped, _ := strings.Cut(parameter, "=")
		value, err := url.QueryUnescape(escaped)
		switch first, repeated := seen[name]; {
		case credentialParameter.MatchString(name):
			return &urlProblem{"credentials in query parameters are not supported", "put them before the host or use Config.Credentials; load an encrypted key into Config.TLS"}
		case err != nil || !parameterName.MatchString(name) || strings.Contains(escaped, ";"):
			return &urlProblem{"not a valid URL: malformed query", "write it as ?name=value&name=value and percent-encode the values"}
		case repeated && value == first:
			continue
		case repeated && name != "auth_mechanism":
			return &urlProblem{"the parameter " + name + " is repeated with another value", "remove one of the two"}
		}
		seen[name] = value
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
	switch name {
	case "heartbeat":
		n.heartbeat = time.Duration(number(0, math.MaxUint16, "seconds")) * time.Second
		if config.Heartbeat != 0 && config.Heartbeat != n.heartbeat {
			n.override("Config.Heartbeat", "the URL parameter heartbeat")
		}
	case "connection_timeout":
		if ms := number(0, math.MaxInt32, "milliseconds"); ms > 0 {
			n.dialTimeout = time.Duration(ms) * time.Millisecond
		}
		if config.DialTimeout != 0 && config.DialTimeout != n.dialTimeout {
			n.override("Config.DialTimeout", "the URL parameter connection_timeout")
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
			return &urlProblem{"not a valid URL: invalid frame_max", fmt.Sprintf("use 0, or a whole number of bytes from %d", minFrameMax+headroom)}
		}
	case "auth_mechanism":
		if newMechanism(value, Credentials{}, nil) == nil {
			return &urlProblem{"unknown auth_mechanism", "use plain, amqplain or external"}
		}
		n.uri.AuthMechanism = append(n.uri.AuthMechanism, value)
	case "cacertfile", "certfile", "keyfile", "server_name_indication", "verify":
		return n.setTLSParameter(name, value, config)
	default:
		return &urlProblem{
			"unknown parameter " + name,
			"remove it; supported are heartbeat, connection_timeout, channel_max, frame_max, auth_mechanism, cacertfile, certfile, keyfile and server_name_indication",
		}
	}
	return problem
}

// plaintextProblem rejects a TLS setting for an amqp:// URL.
func plaintextProblem(setting string) *urlProblem {
	return &urlProblem{
		setting + " has no effect on an amqp:// URL, so the password would be sent unencrypted",
		"use amqps:// (default port 5671), or remove " + setting,
	}
}

func (n *node) setTLSParameter(name, value string, config *Config) *urlProblem {
	switch {
	case !n.secure():
		return plaintextProblem(name)
	case name == "verify" && value != "verify_peer":
		return &urlProblem{"verify has no effect, because the server certificate is always verified", "remove it, and set cacertfile for a private authority"}
	case name == "verify" && (config.TLS == nil || !config.TLS.InsecureSkipVerify):
	case config.TLS != nil:
		return &urlProblem{name + " has no effect, because Config.TLS is set", "configure TLS either in the URL or in Config.TLS"}
	case name == "cacertfile":
		n.uri.CACertFile = value
	case name == "certfile":
		n.uri.CertFile = value
	case name == "keyfile":
		n.uri.KeyFile = value
	case name == "server_name_indication":
		n.uri.ServerName = value
	}
	return nil
}

// checkLogin rejects the TLS settings and credentials that the connection would not use.
func (n *node) checkLogin(config *Config, hasPassword bool) *urlProblem {
	onlyExternal := len(n.uri.AuthMechanism) > 0 &&
		!slices.ContainsFunc(n.uri.AuthMechanism, func(name string) bool { return !strings.EqualFold(name, "external") })
	switch {
	case config.TLS != nil && !n.secure():
		return plaintextProblem("Config.TLS")
	case (n.uri.CertFile == "") != (n.uri.KeyFile == ""):
		return &urlProblem{"a client certificate needs both certfile and keyfile", "set both; they may name the same file"}
	case onlyExternal && config.Credentials != nil:
		return &urlProblem{"Config.Credentials has no effect, because auth_mechanism=external logs in with the client certificate", "remove one of the two"}
	case onlyExternal && hasPassword:
		n.override("URL password", "auth_mechanism=external")
	case config.Credentials != nil && hasPassword:
		n.override("URL password", "Config.Credentials")
	}
	return nil
}

// plainAmongSecure returns the index of the first amqp:// node if another has amqps://, or else -1.
func plainAmongSecure(nodes []node) int {
	if !slices.ContainsFunc(nodes, func(n node) bool { return n.secure() }) {
		return -1
	}
	return slices.IndexFunc(nodes, func(n node) bool { return !n.secure() })
}

func (n *node) override(name, by string) {
	n.overridden = append(n.overridden, overriddenSetting{name, by})
}

func (n *node) secure() bool { return n.uri.Scheme == "amqps" }
