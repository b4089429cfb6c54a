package postgres

import (
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/settlemq/settle"
)

// The errors in this file never quote the DSN. In a malformed DSN any part may belong to the
// password, and pgx masks passwords on a best-effort basis only.

const (
	fixForm   = "use postgres://user:password@host:5432/database or host=... user=... password='...' dbname=..."
	fixEscape = "percent-encode special characters in the user name, password and database (@ is %40, / is %2F, ? is %3F, & is %26, % is %25)"
	fixQuote  = `put values that are empty or contain spaces in single quotes, and write ' and \ as \' and \\`
)

var (
	parameterName = regexp.MustCompile(`^[\pL_][\pL\d_.$]*$`)
	foreignScheme = regexp.MustCompile(`^[\s"']*[A-Za-z][\w+.:-]*://`)
	passwordKey   = regexp.MustCompile(`(?i)(password|pwd)\s*=`)
	loginInQuery  = regexp.MustCompile(`[?&](user|password|sslpassword)=`)
	// mayContainAt matches the URL parameters whose values may contain an unescaped "@".
	mayContainAt = regexp.MustCompile(`^(user|password|dbname|host|application_name|options|role|search_path|passfile|service|servicefile|(ssl|krb)[a-z]+|\w+\.\w+)=`)
)

// syntaxErrors translates the syntax errors of pgx, which quote their input, into causes.
var syntaxErrors = []struct{ phrase, reason string }{
	{"NUL byte", "the DSN contains a NUL byte"},
	{"percent-encoded spaces", "the URL contains an unescaped space"},
	{"percent-encoded", "the URL contains an invalid percent escape"},
	{"missing key/value separator", `a URL parameter has no "="`},
	{"extra key/value separator", `a URL parameter has more than one "="`},
	{"IPv6", "the URL has an invalid IPv6 address"},
	{"unterminated quoted string", "a quoted value is not terminated"},
	{"keyword/value", "a setting is not in keyword=value form"},
}

// parseDSN parses a URL or a keyword/value DSN. It rejects a DSN that pgx would read in a way that
// moves part of a password into another setting, where connection errors would print it.
func parseDSN(dsn string) (*pgxpool.Config, error) {
	fix := fixQuote + "; " + fixForm
	if strings.HasPrefix(dsn, "postgres://") || strings.HasPrefix(dsn, "postgresql://") {
		fix = fixEscape
		if _, rest, _ := strings.Cut(dsn, "://"); ambiguousURL(rest) {
			return nil, dsnError(`the URL has an "@" that does not end the user name and password`, fix)
		}
	} else if foreignScheme.MatchString(dsn) {
		return nil, dsnError("a URL must start with postgres:// or postgresql://", fixForm)
	}
	config, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		return nil, explainParse(err, fix)
	}
	c := config.ConnConfig
	values := []string{c.Host, c.User, c.Database, c.SSLNegotiation, c.KerberosSpn, c.KerberosSrvName}
	for name, value := range c.RuntimeParams {
		if !parameterName.MatchString(name) {
			return nil, dsnError("a setting has an invalid name", fix)
		}
		if name != "options" && !strings.Contains(name, ".") { // these may set custom variables
			values = append(values, value)
		}
	}
	if slices.ContainsFunc(values, passwordKey.MatchString) {
		return nil, dsnError(swallowedPassword, fix)
	}
	return config, nil
}

const swallowedPassword = "the password was read as part of another setting, which is empty or not followed by a separator"

// ambiguousURL reports whether a URL, given without its scheme, can be split at more than one "@",
// or is split at an "@" in its query.
func ambiguousURL(rest string) bool {
	if i := strings.IndexAny(rest, "@/"); i >= 0 && rest[i] == '@' {
		if loginInQuery.MatchString(rest[:i]) {
			return true
		}
		rest = rest[i+1:]
	}
	address, query, _ := strings.Cut(rest, "?")
	return strings.Contains(address, "@") || slices.ContainsFunc(strings.Split(query, "&"), func(p string) bool {
		return strings.Contains(p, "@") && !mayContainAt.MatchString(p)
	})
}

// explainParse turns an error of pgx into one that names the cause without quoting the DSN.
func explainParse(err error, fix string) error {
	var parse *pgconn.ParseConfigError
	if !errors.As(err, &parse) {
		return dsnError("the DSN cannot be parsed", fix)
	}
	bare := *parse
	bare.ConnString = ""
	cause := strings.TrimPrefix(bare.Error(), "cannot parse ``: ")
	switch {
	case strings.HasPrefix(cause, "failed to parse as"):
		for _, s := range syntaxErrors {
			if strings.Contains(cause, s.phrase) {
				return dsnError(s.reason, fix)
			}
		}
		return dsnError("the DSN cannot be parsed", fix)
	case passwordKey.MatchString(cause):
		return dsnError(swallowedPassword, fix)
	}
	return dsnError(cause, "correct that setting")
}

// serverOf returns the first host of a configuration.
func serverOf(c *pgx.ConnConfig) settle.Server {
	if c.Connect2Options != nil { // a pool of pgxpool.New2 keeps only its connection string
		parsed, err := pgx.ParseConfig(c.Connect2String)
		if err != nil {
			return settle.Server{} // the pool may accept the string, and reports the error otherwise
		}
		c = parsed
		if addresses := c.RuntimeParams["hostaddr"]; addresses != "" {
			c.Host, _, _ = strings.Cut(addresses, ",")
		}
	}
	if network, path := pgconn.NetworkAddress(c.Host, c.Port); network == "unix" {
		return settle.Server{Address: path}
	}
	return settle.Server{Address: c.Host, Port: int(c.Port)}
}

func dsnError(reason, fix string) error {
	return &settle.ConfigError{Source: "postgres", Setting: "dsn", Reason: reason, Fix: fix}
}
