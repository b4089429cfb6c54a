package reason

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/netip"
	"net/textproto"
	"net/url"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	hexDigits = "0123456789abcdef"
	letters   = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
	base62    = letters + "0123456789"
)

// values generates the parts of errors that vary.
type values struct{ *rand.Rand }

func (v values) text(alphabet string, n int) string {
	b := make([]byte, n)
	for i := range b {
		b[i] = alphabet[v.IntN(len(alphabet))]
	}
	return string(b)
}

func (v values) bytes(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(v.Uint32())
	}
	return b
}

func (v values) address(size, port int) net.Addr {
	ip, _ := netip.AddrFromSlice(v.bytes(size))
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(ip, uint16(port)))
}

func (v values) signedURL() string {
	return "https://files.example/a?signature=" + url.QueryEscape(base64.StdEncoding.EncodeToString(v.bytes(200+v.IntN(2000))))
}

func (v values) time() time.Time { return time.Unix(v.Int64N(2e9), v.Int64N(3)*v.Int64N(1e8)).UTC() }

// failingTransport fails every request.
type failingTransport struct{ err error }

func (f failingTransport) RoundTrip(*http.Request) (*http.Response, error) { return nil, f.err }

func (v values) get(err error) error {
	_, err = (&http.Client{Transport: failingTransport{err}}).Get(v.signedURL())
	return err
}

func (v values) mysql(number uint16, state, message string) error {
	return &mysql.MySQLError{Number: number, SQLState: [5]byte([]byte(state)), Message: message}
}

func (v values) smtp(code int, status string) error {
	return &textproto.Error{Code: code, Msg: fmt.Sprintf("%s <%s@%s.example>: rejected, queue id %s", status, v.text(letters, 6), v.text(letters, 5), strings.ToUpper(v.text(hexDigits, 10)))}
}

// failures returns one error of each form.
func (v values) failures() []error {
	f := fmt.Errorf
	postgres := func(code, message string) error {
		return &pgconn.PgError{Severity: "ERROR", Code: code, Message: message}
	}
	_, parseErr := strconv.Atoi(v.text(letters, 1+v.IntN(9)))
	return []error{
		f("charge failed: card declined (request req_%s)", v.text(base62, 14)),
		f("charge failed: card declined (request req_%s)!", v.text(letters, 14)),
		f("no such customer: 'cus_%s'", v.text(base62, 14)),
		f("POST /v1/charges/ch_%s/capture: 402", v.text(base62, 24)),
		f("POST /v1/charges/ch_%s/refund: 402", v.text(base62, 24)),
		f("upstream failed, trace %s", v.text(hexDigits, 8)),
		f("lock %s is held", v.text(base62, 22)),
		f("S3: PutObject, StatusCode: 403, RequestID: %s, HostID: %s, api error AccessDenied", strings.ToUpper(v.text(base62, 16)), base64.StdEncoding.EncodeToString(v.bytes(56))),
		f("rate limited, retry in %v", time.Duration(v.Int64N(1e5))*time.Millisecond),
		f("rate limited, retry in %v!", time.Duration(v.Int64N(1<<v.IntN(45)))),
		f("rate limited, wait %d seconds", v.IntN(600)),
		f("quota resets at %s", v.time().Format(time.RFC3339Nano)),
		f("quota resets on %s", v.time().Format(http.TimeFormat)),
		f("expired: %v", v.time()),
		f("order %d: no stock", v.IntN(2000)),
		f("balance of %.2f is too low", v.Float64()*2000),
		f("worker-%d: attempt %d of %d failed", v.IntN(300), v.IntN(20), v.IntN(20)),
		f("GET /users/%d/orders: 404 Not Found", v.IntN(2000)),
		f("GET /users/%d/orders: 503 Service Unavailable", v.IntN(2000)),
		parseErr,
		&net.OpError{Op: "read", Net: "tcp", Source: v.address(4, v.IntN(65536)), Addr: v.address(4, 5432), Err: syscall.ECONNRESET},
		&net.OpError{Op: "read", Net: "tcp", Source: v.address(4, v.IntN(65536)), Addr: v.address(4, 6379), Err: syscall.ECONNRESET},
		&net.OpError{Op: "read", Net: "tcp", Source: v.address(16, 1024+v.IntN(60000)), Addr: v.address(16, 443), Err: syscall.ECONNRESET},
		&net.OpError{Op: "dial", Net: "tcp", Addr: v.address(4, 32768+v.IntN(30000)), Err: syscall.ECONNREFUSED},
		v.get(errors.New("status 403")),
		v.get(errors.New("status 503")),
		v.get(context.DeadlineExceeded),
		f("%s: status 403", strings.Repeat("a step failed: ", 50)),
		f("%s: timeout", strings.Repeat("a step failed: ", 50)),
		postgres("23505", `violates constraint "orders_pkey"`),
		postgres("23505", `violates constraint "orders_email_key"`),
		postgres("23503", `violates constraint "orders_pkey"`),
		postgres("40001", "rolled back"),
		postgres("40P01", "rolled back"),
		postgres("22P02", fmt.Sprintf("invalid input syntax for type integer: %q", v.text(letters+" ", 5))),
		v.mysql(1062, "23000", fmt.Sprintf("Duplicate entry '%s' for key 'users.name'", v.text(letters+" '", 7))),
		v.mysql(1062, "23000", fmt.Sprintf("Duplicate entry '%s' for key 'users.email'", v.text(letters, 7))),
		v.mysql(1406, "22001", fmt.Sprintf("Data too long for column 'name' at row %d", v.IntN(900))),
		v.mysql(1205, "HY000", "try restarting transaction"),
		v.mysql(1213, "HY000", "try restarting transaction"),
		v.smtp(550, "5.1.1"),
		v.smtp(550, "5.7.1"),
		v.smtp(450, "4.2.0"),
	}
}

func TestGroup_MakesOneRowOfEachForm(t *testing.T) {
	v := values{rand.New(rand.NewPCG(1, 2))}
	var texts []string
	for _, err := range v.failures() {
		text, _ := Group(err.Error())
		require.NotContains(t, texts, text)
		texts = append(texts, text)
	}
	for range 200 {
		for i, err := range v.failures() {
			cause := err.Error()
			text, id := Group(cause)
			assert.Equal(t, texts[i], text, cause)
			require.True(t, Has(cause, id), cause)
			require.Contains(t, cause, Part(text))
		}
	}
}

func TestGroup_KeepsCodesAndNames(t *testing.T) {
	for _, cause := range []string{
		"the endpoint refuses: 404", "webhook 503", "502 Bad Gateway", "got 302", "exit status 2", "card declined (51)", "declined: 05",
		"(SQLSTATE 23505)", "Error 1062 (23000): x", `{"code":20003}`, "error code 21211", "error_code=1001", "jsonrpc: code -32000", "errno 111",
		"550 5.1.1 unknown", "a 5xx reply", "ERR-42", "http_503", "PGRST116", "x509: sha256 of utf8 in int64", "oauth2: invalid_grant",
		"AccessDeniedException", "SignatureDoesNotMatch", "InvalidClientTokenId", "EC2ThrottledException", "KMSInvalidStateException",
		"ECONNRESET", "ProvisionedThroughputExceededException", "err_AlreadyRefunded", "StringTooShortError", "SynchronizationLock", "err_InsufficientFunds", `constraint "Order_customerId_fkey"`, "getUserByID failed", "std::bad_alloc",
		"/api/v2/PaymentIntents/Confirm", "request failed", "user NotFound", "why? because", "May not be empty", "Größenüberschreitung", "库存不足",
	} {
		text, _ := Group(cause)
		assert.Equal(t, cause, text)
	}
}

func TestGroup_KeepsDifferentCodesApart(t *testing.T) {
	for form, values := range map[string][2]string{
		"create order: %s": {"409", "503"}, "refresh token: %s": {"401", "503"}, "[%s] upstream": {"404", "503"},
		"webhook failed:%s": {"404", "503"}, "push HTTP/%s": {"404", "503"}, "status=%s,12ms": {"404", "503"},
		"exitcode=%s": {"1", "137"}, "errcode %s": {"3", "29"}, "ACH payment %s": {"R01", "R10"}, "(#%s) request failed": {"4", "190"},
		"request: err_%s": {"RateLimited", "InvalidKey"}, "%s": {"NSURLErrorDNSLookupFailed", "HTTP2GoAwayError"},
		"panic at billing.go:%s": {"42", "310"}, "unsupported schema version %s": {"2", "3"},
		`save: "users": ERROR: invalid input syntax for type %s: "x" (SQLSTATE 22P02)`: {"uuid", "integer"},
	} {
		first, _ := Group(fmt.Sprintf(form, values[0]))
		second, _ := Group(fmt.Sprintf(form, values[1]))
		assert.Contains(t, first, values[0])
		assert.Contains(t, second, values[1])
	}
}

func TestGroup_IDSelectsNothingOutsideItsRow(t *testing.T) {
	v := values{rand.New(rand.NewPCG(3, 4))}
	causes := []string{"error 1062", "error 48151623", "zip code 90210", "order 48151: no stock", "order 7: no stock"}
	for _, err := range append(v.failures(), v.failures()...) {
		causes = append(causes, err.Error())
	}
	for _, cause := range causes {
		text, id := Group(cause)
		for _, other := range causes {
			otherText, _ := Group(other)
			assert.Equal(t, otherText == text, Has(other, id), "%s\n%s", cause, other)
		}
	}
}

func TestGroup_KeepsItsIDs(t *testing.T) {
	_, id := Group("charge order 10029: bank.example: timeout")
	assert.Equal(t, "d519edcbfb", id)
}

func FuzzGroup(f *testing.F) {
	for _, seed := range []string{"", "-", "a\xff1", "::1", "-> 1-", "٣٤ x_٣", "Code -", "İİcode 12345", "+/" + base62} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, cause string) {
		text, id := Group(cause)
		assert.True(t, Has(cause, id))
		assert.Contains(t, cause, Part(text))
	})
}

func TestGroup_KeepsLongCodesApart(t *testing.T) {
	forms := map[[2]string][]string{
		{"23505", "40001"}: {
			"pq: %s", "save order 48151: pq: %s", "twilio: %s: invalid number", "twilio: %s too many requests", "send the text: %s: invalid",
			"send the text: %s The number is invalid", "API error: %s", "send failed: %s", "pq: could not commit (%s)", "[%s] rejected", "%s",
			"%s (HY000): lock wait", "status=%s", "step 1\npq: %s", "db2: SQLCODE=-%s",
		},
		{"ORA-00001", "ORA-12541"}:      {"%s", "%s: no listener", "insert order: %s: no listener", "save order: %s", "failed with %s", "query (%s)"},
		{"E11000", "E11001"}:            {"write exception: [%s duplicate key]", "mongo: %s duplicate key"},
		{"AADSTS50011", "AADSTS700016"}: {"oauth2: %s: rejected"},
		{"131026", "131047"}:            {"error code %s"},
	}
	for codes, all := range forms {
		for _, form := range all {
			first, id := Group(fmt.Sprintf(form, codes[0]))
			assert.Contains(t, first, codes[0], form)
			assert.False(t, Has(fmt.Sprintf(form, codes[1]), id), form)
		}
	}
}

func TestGroup_MergesIDsAndAmounts(t *testing.T) {
	forms := map[[2]string][]string{
		{"48151", "9020"}: {
			"order %s: no stock", "order: %s", "order: %s: no stock", "order not found: %s", "order not found (%s)", "cannot ship parcel: %s",
			"amount: %s", "total: %s", "insufficient funds: %s", "declined: %s EUR", "declined: $%s", "import: %s rows rejected", "import: %s of 99999",
			"timeout: %s ms", "%s is not a customer", "items[%s]: empty", "id: 7, tax: %s", "zip code %s", "dial: db:%s", "pq: 23505: order %s",
		},
		{"ORD-48151", "ORD-9020"}: {"%s: no stock", "ship: %s", "order %s failed"},
		{"AB-48151", "AB-9020"}:   {"no stock for %s", "parcel not found: %s", "order: %s", "ship %s: no address"},
		{"48151623", "90201234"}:  {"shipment: %s", "%s: no stock"},
	}
	for values, all := range forms {
		for _, form := range all {
			first, _ := Group(fmt.Sprintf(form, values[0]))
			second, _ := Group(fmt.Sprintf(form, values[1]))
			assert.Equal(t, first, second)
		}
	}
}
