package mysql

import (
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/settlemq/settle"
)

// The errors in this file quote nothing of a DSN until its structure is known to be right. In a
// malformed DSN any part may belong to the password.

const fixForm = "use the form user:password@tcp(host:3306)/database?name=value"

var (
	urlScheme  = regexp.MustCompile(`(?i)^[\s"']*((jdbc:)?(mysql[2x]?|mariadb|postgres(ql)?)(\+\w+)?://)`)
	loginParam = regexp.MustCompile(`(?i)(^|[?&;\s])(user|password|pwd)=`)
	// address matches the text between the password and the database name.
	address = regexp.MustCompile(`(?s)^(|tcp|unix|[^:=;()\s]*\(.*\))$`)
	// addressAfterAt matches an address that the driver would read as part of the database name or
	// of a parameter.
	addressAfterAt = regexp.MustCompile(`@[\w-]*\(`)
	// systemVariable matches the start of a variable in a parameter value, as in sql_mode=@@sql_mode.
	systemVariable = regexp.MustCompile(`(\w=|\w\(|',)@@`)
)

// parseDSN parses a DSN of the driver. It rejects a DSN that the driver would misread. overridden
// has a warning for each setting that the driver ignores or Open replaces.
func parseDSN(dsn string) (config *mysqldriver.Config, overridden []string, err error) {
	params, err := checkStructure(dsn)
	if err != nil {
		return nil, nil, err
	}
	for param := range strings.SplitSeq(params, "&") {
		name, value, hasValue := strings.Cut(param, "=")
		switch lower := strings.ToLower(name); {
		case param == "":
		case !hasValue:
			overridden = append(overridden, fmt.Sprintf("the DSN parameter %q has no value, so the driver ignores it; write it as name=value", name))
		case name == "strict": // the driver panics
			return nil, nil, dsnError("the driver no longer has the strict parameter", "remove it")
		case name == "clientFoundRows" && isOff(value):
			overridden = append(overridden, "the DSN turns clientFoundRows off, but Open always turns it on; remove the parameter, or use Wrap")
		case lower == "autocommit" && isOff(value):
			overridden = append(overridden, "the DSN turns autocommit off, but Open always turns it on; remove the parameter")
		}
	}
	if config, err = mysqldriver.ParseDSN(dsn); err != nil {
		return nil, nil, &settle.ConfigError{Source: "mysql", Setting: "dsn", Reason: "the driver rejects the DSN", Fix: fixForm, Err: err}
	}
	return config, overridden, nil
}

// checkStructure splits a DSN as the driver does, and returns its parameters.
func checkStructure(dsn string) (params string, err error) {
	if m := urlScheme.FindStringSubmatch(dsn); m != nil {
		return "", dsnError(fmt.Sprintf("the DSN starts with %s, but the driver does not take a URL", m[1]), "remove the prefix and "+fixForm)
	}
	if loginParam.MatchString(dsn) {
		return "", dsnError("the user and password cannot be passed as parameters", fixForm)
	}
	if dsn == "" {
		return "", nil
	}
	const noSlash = "the DSN has no slash between the address and the database name"
	head, tail, ok := strings.CutLast(dsn, "/")
	if !ok {
		return "", dsnError(noSlash, fixForm)
	}
	at := head[strings.LastIndexByte(head, '@')+1:]
	switch explicit := strings.HasSuffix(at, ")"); {
	case addressAfterAt.MatchString(tail), !explicit && strings.Contains(systemVariable.ReplaceAllString(tail, ""), "@"):
		// The slash is in the password.
		return "", dsnError(noSlash, fixForm)
	case strings.Contains(at, ")/") && strings.Contains(at, "?"):
		return "", dsnError("a parameter value contains an unescaped slash", "write it as %2F, as in loc=Europe%2FBerlin")
	case !address.MatchString(at):
		return "", dsnError("the address is not written as tcp(host:port) or unix(path)", fixForm)
	}
	_, params, _ = strings.Cut(tail, "?")
	return params, nil
}

// serverOf returns the address of a DSN. A registered network may have any form of address.
func serverOf(config *mysqldriver.Config) settle.Server {
	if host, port, err := net.SplitHostPort(config.Addr); err == nil {
		if n, err := strconv.Atoi(port); err == nil {
			return settle.Server{Address: host, Port: n}
		}
	}
	return settle.Server{Address: config.Addr}
}

func isOff(value string) bool {
	return value == "0" || strings.EqualFold(value, "false") || strings.EqualFold(value, "off")
}

func dsnError(reason, fix string) error {
	return &settle.ConfigError{Source: "mysql", Setting: "dsn", Reason: reason, Fix: fix}
}
