package main

import (
	"cmp"
	"net"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	mysqldriver "github.com/go-sql-driver/mysql"
)

// This file recognizes the value of -url. Its errors never quote the value: it may hold a password.

// The kinds of server.
const (
	kindRabbit   = "rabbit"
	kindPulsar   = "pulsar"
	kindKafka    = "kafka"
	kindPostgres = "postgres"
	kindMySQL    = "mysql"
	kindSQLite   = "sqlite"
)

var (
	// urlScheme matches the scheme of a URL. Without the slashes it could be a user name or a token.
	urlScheme = regexp.MustCompile(`^([a-zA-Z][a-zA-Z0-9+.-]{0,30})://`)
	// postgresKeyword matches the start of a string such as "host=db user=app".
	postgresKeyword = regexp.MustCompile(`^(host|hostaddr|port|dbname|user|password|passfile|service|ssl[a-z]+|options|application_name|connect_timeout|target_session_attrs|search_path)\s*=`)
	// mysqlNetwork matches the end of a DSN of go-sql-driver/mysql, such as "app@tcp(db:3306)/shop".
	mysqlNetwork = regexp.MustCompile(`(^|@)(tcp[46]?|unix)\([^()@]*\)/[^/]*$`)
	// semicolonPairs matches a connection string of .NET or ODBC.
	semicolonPairs = regexp.MustCompile(`(?i)^(server|host|data source|driver|user id|uid|username|database)=[^ ;]*;`)
	// credentials matches text that carries a password.
	credentials = regexp.MustCompile(`(?is)://.*:.*@|:.*@(tcp[46]?|unix)\(|(^|[\s?&;])(password|passwd|pwd)\s*=`)
)

// parseURL returns the kind of server that text names, and the address in the form its package takes.
func parseURL(text string) (kind, address string, err error) {
	text = strings.TrimSpace(text)
	scheme, rest, _ := strings.Cut(text, ":")
	scheme = strings.ToLower(scheme)
	for _, b := range brokers {
		if slices.Contains(b.schemes, scheme) {
			return withSlashes(b.kind, scheme, rest)
		}
	}
	switch scheme {
	case "postgres", "postgresql":
		return withSlashes(kindPostgres, scheme, rest)
	case "mysql", "mariadb":
		address, err = mysqlDSN(rest)
		return kindMySQL, address, err
	case "sqlite", "sqlite3":
		return kindSQLite, strings.TrimPrefix(rest, "//"), nil
	case "jdbc":
		return "", "", usageErrorf(`-url is a JDBC URL; remove "jdbc:" and write it as postgres://user:password@host/database, or with mysql://`)
	case "file":
		return "", "", usageErrorf(`-url starts with "file:"; for a SQLite database write sqlite:PATH`)
	}
	switch {
	case text == "":
		return "", "", usageErrorf("no server given; set SETTLE_URL or -url to %s", urlForms)
	case strings.ContainsRune(`"'`, rune(text[0])):
		return "", "", usageErrorf("-url starts with a quotation mark; remove the quotes from the value")
	case urlScheme.MatchString(text):
		return "", "", usageErrorf("-url has the unsupported scheme %q; use %s", scheme, urlForms)
	case semicolonPairs.MatchString(text):
		return "", "", usageErrorf("-url is a .NET or ODBC connection string; use %s", urlForms)
	case postgresKeyword.MatchString(text):
		return kindPostgres, text, nil
	case mysqlNetwork.MatchString(text):
		return kindMySQL, text, nil
	}
	return "", "", usageErrorf("-url has no scheme; start it with %s", urlForms)
}

func withSlashes(kind, scheme, rest string) (string, string, error) {
	if !strings.HasPrefix(rest, "//") {
		return "", "", usageErrorf("-url must start with %s://", scheme)
	}
	return kind, scheme + ":" + rest, nil
}

// mysqlDSN converts //user:password@host:3306/database?setting=value to the driver's DSN. Text that
// is a DSN already, with or without the slashes, is kept.
func mysqlDSN(rest string) (string, error) {
	dsn, isURL := strings.CutPrefix(rest, "//")
	if !isURL || mysqlNetwork.MatchString(dsn) {
		return dsn, nil
	}
	u, err := url.Parse(rest)
	// An @ after the host means that a delimiter in the password ended the host early.
	if err != nil || strings.Contains(rest, "#") || strings.Contains(u.EscapedPath()+u.RawQuery, "@") {
		return "", usageErrorf("mysql: invalid URL; write mysql://user:password@host:3306/database and percent-encode special characters, such as @ : / ? # %% in the password")
	}
	for name := range u.Query() {
		// The driver would send it in a SET statement.
		if name = strings.ToLower(name); name == "user" || name == "password" {
			return "", usageErrorf("mysql: the URL has a %q parameter; write mysql://user:password@host:3306/database", name)
		}
	}
	c := mysqldriver.NewConfig()
	c.User = u.User.Username()
	c.Net = "tcp"
	c.Addr = net.JoinHostPort(cmp.Or(u.Hostname(), "localhost"), cmp.Or(u.Port(), "3306"))
	c.Passwd, _ = u.User.Password()
	c.DBName = strings.TrimPrefix(u.Path, "/")
	dsn = c.FormatDSN()
	if u.RawQuery == "" {
		return dsn, nil
	}
	separator := "?"
	if strings.Contains(dsn[strings.LastIndexByte(dsn, '/'):], "?") {
		separator = "&"
	}
	return dsn + separator + strings.ReplaceAll(u.RawQuery, "/", "%2F"), nil // the driver splits at the last slash
}

// misplacedURL returns an error if a name is a connection string, as when -url was forgotten or its
// value was not quoted. Names are printed, so it must not be taken for one.
func misplacedURL(names ...string) error {
	for _, name := range names {
		if credentials.MatchString(name) || postgresKeyword.MatchString(name) {
			return usageErrorf("a connection string was given in place of a name; pass it as one quoted value of -url, or in SETTLE_URL")
		}
	}
	return nil
}

// redact removes from an error text the arguments that carry a password. The flag parser quotes
// arguments that it rejects.
func redact(text string, args []string) string {
	for _, arg := range args {
		if strings.HasPrefix(arg, "-") {
			arg = arg[strings.IndexByte(arg, '=')+1:]
		}
		if credentials.MatchString(arg) && !strings.HasPrefix(arg, "-") {
			text = strings.NewReplacer(strconv.Quote(arg), "(redacted)", arg, "(redacted)").Replace(text)
		}
	}
	return text
}

// rejectedUser matches the user name in MySQL's error for a rejected login.
var rejectedUser = regexp.MustCompile(`(?s)(\(28000\): [^']*)'.*'@`)

// hideUser removes the user name from the error for a MySQL login without a password. The name is a
// password if the DSN of a user named mysql or mariadb was read as a scheme and a shorter DSN.
func hideUser(text string) string {
	if !rejectedUser.MatchString(text) || strings.Contains(text, "(using password: YES)") {
		return text
	}
	return rejectedUser.ReplaceAllString(text, "${1}(redacted)@") + "; if the user is named mysql or mariadb, write mysql://user:password@host/database"
}
