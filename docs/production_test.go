package docs

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/postgres"
)

func TestProduction_MigratesRunsAJobAndStops(t *testing.T) {
	t.Parallel()
	for kind := range opens {
		t.Run(kind, func(t *testing.T) {
			sqltest.ExtendedOnMySQL.Declare(t, kind)
			url := sqltest.NewDatabase(t, kind)
			s := runService(t, buildService(t, kind), "DATABASE_URL="+url)
			s.signUp()
			s.awaitReady()
			require.Eventually(t, func() bool { // the job is counted after its handler has logged
				return strings.Contains(s.call("GET", s.private+"/metrics"), "settle_handled_messages_total")
			}, sqltest.Deadline, 10*time.Millisecond)
			assert.Contains(t, s.call("GET", s.private+"/metrics"), "messaging_client_sent_messages_total")
			assert.Regexp(t, "^403.*Options.Allow", s.call("GET", s.private+"/settle/"))
			s.openUI()
			assert.Contains(t, s.call("GET", s.private+"/settle/"), "shop_jobs/emails")
			assert.Contains(t, s.call("GET", s.public+"/settle/"), "404")
			assert.Regexp(t, "^200", s.call("GET", s.private+"/readyz", "X-Forwarded-For"))
			s.stop()
		})
	}
}

func TestProduction_TwoServicesShareAnApplicationsDatabase(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	program := buildService(t, sqltest.Postgres)
	opened, err := postgres.Open(url, postgres.Options{})
	require.NoError(t, err)
	defer opened.Close()
	db := opened.Database()
	sqltest.Exec(t, db, "CREATE TABLE jobs AS SELECT 1 AS id, 'nurse' AS title")
	sqltest.Exec(t, db, "CREATE TABLE schedules AS SELECT 1 AS id, 'night shift' AS title")

	shop := runService(t, program, "DATABASE_URL="+url, "FREQUENT_DIGEST=1")
	billing := runService(t, program, "DATABASE_URL="+url, "FREQUENT_DIGEST=1", "PREFIX=billing_")
	shop.signUp()
	billing.signUp()
	billing.signUp()
	// Services that shared a schedule would never both enqueue its run for the same second.
	sqltest.Eventually(t, db, true, `SELECT count(*) > 1 FROM shop_jobs AS s JOIN billing_jobs AS b
		ON date_trunc('second', s.created_at) = date_trunc('second', b.created_at)
		WHERE s.processed_at IS NOT NULL AND b.processed_at IS NOT NULL AND s.headers::text LIKE '%email.digest%' AND b.headers::text LIKE '%email.digest%'`)
	shop.awaitReady()
	shop.openUI()
	assert.NotContains(t, shop.call("GET", shop.private+"/settle/"), "billing_")
	shop.stop()
	billing.signUp()
	billing.awaitReady()
	billing.stop()

	for table, want := range map[string]int{"shop_jobs": 1, "billing_jobs": 3} {
		assert.Equal(t, want, sqltest.One[int](t, db, "SELECT count(processed_at) FROM "+table+" WHERE headers::text LIKE '%email.welcome%'"))
	}
	assert.Equal(t, "(1,nurse)", sqltest.One[string](t, db, "SELECT string_agg(j::text, ' ') FROM jobs AS j"))
	assert.Equal(t, `(1,"night shift")`, sqltest.One[string](t, db, "SELECT string_agg(s::text, ' ') FROM schedules AS s"))
}

// runningService is a process of the service in production.md.
type runningService struct {
	t               *testing.T
	ctx             context.Context
	process         *exec.Cmd
	log             *bufio.Scanner
	public, private string // its addresses
	client          http.Client
}

func runService(t *testing.T, program string, env ...string) *runningService {
	ctx, cancel := context.WithTimeout(t.Context(), services.Patience(2*time.Minute))
	t.Cleanup(cancel)
	s := &runningService{t: t, ctx: ctx, process: exec.CommandContext(ctx, program)}
	s.process.Env = append(append(os.Environ(), "SETTLE_UI_TOKEN="), env...)
	s.client.Jar, _ = cookiejar.New(nil) // it never fails
	stdout, err := s.process.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, s.process.Start())
	s.log = bufio.NewScanner(stdout)
	ports := s.await("listening")
	s.public = ports.Public
	s.private = ports.Private
	return s
}

// await reads the log up to a message. The log must have no error.
func (s *runningService) await(message string) (record struct{ Level, Msg, Public, Private, Link string }) {
	for record.Msg != message {
		require.True(s.t, s.log.Scan(), "the service did not log %q", message)
		require.NoError(s.t, json.Unmarshal(s.log.Bytes(), &record))
		require.NotEqual(s.t, "ERROR", record.Level, s.log.Text())
	}
	return record
}

// call returns the status and body of a response. The request names a remote client in each of the headers.
func (s *runningService) call(method, target string, headers ...string) string {
	request, err := http.NewRequestWithContext(s.ctx, method, "http://"+target, nil)
	require.NoError(s.t, err)
	for _, name := range headers {
		request.Header.Set(name, "192.0.2.1")
	}
	response, err := s.client.Do(request)
	require.NoError(s.t, err)
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return response.Status + string(body)
}

// openUI follows the guide: it requests the web UI, and opens the link that the service then logs.
func (s *runningService) openUI() {
	s.call("GET", s.private+"/settle/")
	link := s.await("web UI needs its token").Link
	require.Regexp(s.t, "^200", s.call("GET", strings.TrimPrefix(link, "http://")))
}

// signUp enqueues a job, and waits until this process has run it.
func (s *runningService) signUp() {
	assert.Equal(s.t, "200 OK", s.call("POST", s.public+"/signup?email=ann@example.com"))
	s.await("welcome email sent")
}

func (s *runningService) awaitReady() {
	require.Eventually(s.t, func() bool { return strings.HasPrefix(s.call("GET", s.private+"/readyz"), "200") }, sqltest.Deadline, 10*time.Millisecond)
}

func (s *runningService) stop() {
	require.NoError(s.t, s.process.Process.Signal(syscall.SIGTERM))
	s.await("subscription drained")
	assert.NoError(s.t, s.process.Wait())
}

// buildService builds the service of production.md for a database, and returns the path of the program.
func buildService(t *testing.T, kind string) string {
	return buildServiceWith(t, databaseFile(t, kind))
}

// buildServiceWith is like buildService, but takes the text of db.go.
func buildServiceWith(t *testing.T, dbFile string) string {
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "db.go"), []byte(dbFile), 0o600))
	for _, block := range fenced.FindAllStringSubmatch(read(t, "production.md"), -1) {
		if block[1] == "go" && wholeProgram.MatchString(block[2]) {
			first, _, _ := strings.Cut(block[2], "\n")
			require.NoError(t, os.WriteFile(filepath.Join(dir, first[3:]), []byte(block[2]), 0o600))
		}
	}
	adaptService(t, dir)
	build(t, dir)
	return filepath.Join(dir, "program")
}

// databaseFile returns the tutorial's db.go for a database, with the options that production.md gives.
func databaseFile(t *testing.T, kind string) string {
	pkg := strings.TrimSuffix(opens[kind], ".Open(")
	options := cmp.Or(regexp.MustCompile(pkg+`\.Options\{.+?\}`).FindString(read(t, "production.md")), pkg+".Options{}")
	for _, block := range fenced.FindAllStringSubmatch(read(t, "tutorial.md"), -1) {
		if strings.Contains(block[2], opens[kind]) {
			require.Contains(t, block[2], pkg+".Options{}")
			return strings.Replace(block[2], pkg+".Options{}", options, 1)
		}
	}
	t.Fatalf("the tutorial does not open %s", kind)
	return ""
}

// adaptService makes the service listen on free loopback ports. It also adds the variables WITH_BATCHES,
// PREFIX and FREQUENT_DIGEST.
func adaptService(t *testing.T, dir string) {
	path := filepath.Join(dir, "main.go")
	text := read(t, path)
	for old, code := range map[string]string{
		"server.ListenAndServe()":           "server.Serve(listeners()[address])",
		`"shop_"`:                           `prefixOr("shop_")`,
		`schedule.Cron("0 7 * * *", "UTC")`: `digestTimesOr(schedule.Cron("0 7 * * *", "UTC"))`,
		"exitOnError(a.Run(ctx))":           `if os.Getenv("WITH_BATCHES") != "" { a.Batches(emails) }; exitOnError(a.Run(ctx))`,
	} {
		require.Contains(t, text, old)
		text = strings.Replace(text, old, code, 1)
	}
	require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "adapted.go"), []byte(adaptations), 0o600))
}

const adaptations = `package main

import (
	"cmp"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/settlemq/settle/sqlq/schedule"
)

func prefixOr(prefix string) string { return cmp.Or(os.Getenv("PREFIX"), prefix) }

func digestTimesOr(when schedule.When) schedule.When {
	if os.Getenv("FREQUENT_DIGEST") != "" {
		return schedule.Every(time.Second)
	}
	return when
}

var listeners = sync.OnceValue(func() map[string]net.Listener {
	public, err := net.Listen("tcp", "127.0.0.1:0")
	exitOnError(err)
	private, err := net.Listen("tcp", "127.0.0.1:0")
	exitOnError(err)
	slog.Info("listening", "public", public.Addr().String(), "private", private.Addr().String())
	return map[string]net.Listener{":8080": public, ":8081": private}
})
`
