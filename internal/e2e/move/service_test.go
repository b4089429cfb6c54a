package move

import (
	"bufio"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/postgres"
)

func TestShop_MovesToEachBrokerByThePagesSteps(t *testing.T) {
	services.Extended(t) // each broker builds two programs
	t.Parallel()
	onEveryBroker(t, func(t *testing.T, broker string) {
		emails := newName(t, broker)
		reports := newName(t, broker)
		url := sqltest.NewDatabase(t, sqltest.Postgres)
		bin := buildShop(t, broker, emails, reports)
		db, err := postgres.Open(url, postgres.Options{})
		require.NoError(t, err)
		defer db.Close()
		sqltest.Exec(t, db.Database(), "CREATE TABLE users (email text PRIMARY KEY)")
		before := app.New(db, app.Config{TablePrefix: "shop_"})
		require.NoError(t, before.Migrate(t.Context()))
		mustEnqueue(t, before.EnqueueOnly(emails), "waiting@example.com")

		worker := startShop(t, bin, "worker", url)
		await(t, "the worker", func() bool { return worker.status("GET", "/readyz") == http.StatusOK })
		web := startShop(t, bin, "web", url)
		await(t, "the sign-up", func() bool { return web.status("POST", "/signup?email=ann@example.com") != 0 })
		assert.Equal(t, http.StatusInternalServerError, web.status("POST", "/signup?email=ann@example.com"), "the user exists")

		// runs returns how often a handler has logged the message for a job of the source.
		runs := func(message, system, queue string) (n int) {
			for _, line := range worker.log.after("") {
				if strings.Contains(line, message) && strings.Contains(line, system+": ") && strings.Contains(line, queue) {
					n++
				}
			}
			return n
		}
		system := strings.TrimSuffix(strings.ToLower(broker), "mq")
		await(t, "the table's job", func() bool { return runs("email sent", "postgres", emails) > 0 })
		await(t, "one welcome and two reminders", func() bool { return runs("email sent", system, emails) >= 3 })
		await(t, "the schedule", func() bool { return runs("report written", system, reports) >= 2 })
		assert.Zero(t, runs("email sent", system, reports)+runs("report written", system, emails)+runs("job reported", "", ""))
		assert.Equal(t, 3, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM shop_outbox"), "a rollback enqueues nothing")
		assert.Equal(t, 1, sqltest.One[int](t, db.Database(), "SELECT count(*) FROM shop_jobs"), "no new job is in the table")
		assert.NoError(t, worker.stop())
	})
}

// shopFiles returns the files of existing-application.md by name, after the diffs of the page.
func shopFiles(t *testing.T) map[string]string {
	files := make(map[string]string)
	for _, block := range regexp.MustCompile("(?s)```go\n// (\\S+)\n(.*?)```").FindAllStringSubmatch(read(t, "../../../docs/existing-application.md"), -1) {
		files[block[1]] = block[2]
	}
	diffs := regexp.MustCompile("(?s)```diff\n(.*?)```").FindAllStringSubmatch(read(t, page), -1)
	require.NotEmpty(t, diffs)
	for _, diff := range diffs {
		for _, section := range strings.Split("\n"+diff[1], "\n--- ")[1:] {
			name, hunks, _ := strings.Cut(strings.TrimSuffix(section, "\n"), "\n")
			for hunk := range strings.SplitSeq(hunks, "\n@@\n") {
				old := side(hunk, '+')
				require.Equal(t, 1, strings.Count(files[name], old), "%s lacks:\n%s", name, old)
				files[name] = strings.Replace(files[name], old, side(hunk, '-'), 1)
			}
		}
	}
	return files
}

// side returns the text of a hunk without the lines that have the mark.
func side(hunk string, without byte) (text string) {
	for line := range strings.SplitSeq(hunk, "\n") {
		if line[0] != without {
			text += line[1:] + "\n"
		}
	}
	return text
}

// onBrokerOfPage returns the replacements that the page gives for a broker, with the address of its server.
func onBrokerOfPage(t *testing.T, broker, group string) *strings.Replacer {
	const rabbitURL = `"amqp://guest:guest@localhost:5672/"`
	if broker == "RabbitMQ" {
		return strings.NewReplacer(rabbitURL, fmt.Sprintf("%q", services.URL(t, services.Rabbit)))
	}
	name := strings.ToLower(broker)
	row := regexp.MustCompile("(?m)^\\| `" + name + "` \\| `(.*?)` \\|").FindStringSubmatch(read(t, page))
	require.NotNil(t, row)
	var open string
	if broker == "Kafka" {
		open = strings.Replace(row[1], "localhost:9092", services.URL(t, services.Kafka), 1)
	} else {
		open = strings.Replace(row[1], `"pulsar://localhost:6650"`, fmt.Sprintf("%q, Token: %q", services.URL(t, services.Pulsar), services.PulsarToken(t)), 1)
	}
	return strings.NewReplacer(
		"settle/rabbit", "settle/"+name, "rabbit.New(rabbit.Config{URLs: []string{"+rabbitURL+"}})", open,
		"*rabbit.QuorumQueue", "*"+name+".Subscription", "*rabbit.Broker", "*"+name+".Broker",
		"Jobs(emailQueue)", fmt.Sprintf("Jobs(emailQueue, %q)", group), "Jobs(reportQueue)", fmt.Sprintf("Jobs(reportQueue, %q)", group),
	)
}

// listenAtSocket makes a program serve on the Unix socket that its argument names.
const listenAtSocket = `package main

import (
	"net"
	"os"
)

func listen() net.Listener {
	listener, err := net.Listen("unix", os.Args[1])
	if err != nil {
		panic(err)
	}
	return listener
}
`

// buildShop builds the moved shop with short delays, and returns the directory of its binaries. An overlay
// places its packages in this module.
func buildShop(t *testing.T, broker, emails, reports string) string {
	group := "mailer"
	if broker == "Kafka" { // a group is not confined to its topic
		group += rand.Text()
		admin := kafkaAdmin(t)
		for _, own := range []string{emails + "." + group, reports + "." + group} {
			t.Cleanup(func() {
				_, _ = admin.DeleteTopics(context.Background(), own+".retry", own+".redrive", own+".checkpoints", own+".dead")
			})
		}
	}
	move := onBrokerOfPage(t, broker, group)
	adapt := strings.NewReplacer(
		"example.com/shop", "github.com/settlemq/settle/internal/e2e/move/shop", "server.ListenAndServe()", "server.Serve(listen())",
		`"emails", "reports"`, fmt.Sprintf("%q, %q", emails, reports),
		"Delay(24*time.Hour)", "Delay(time.Second)", "Every(time.Hour)", "Every(time.Second)",
		"	s.Consume()\n", fmt.Sprintf("	s.App.Runtime.StartTimeout = %d\n	s.Consume()\n", patience()),
	)
	files := shopFiles(t)
	files["cmd/web/listen.go"] = listenAtSocket
	files["cmd/worker/listen.go"] = listenAtSocket
	dir := t.TempDir()
	replace := make(map[string]string)
	for name, text := range files {
		stored := filepath.Join(dir, strings.ReplaceAll(name, "/", "-"))
		require.NoError(t, os.WriteFile(stored, []byte(adapt.Replace(move.Replace(text))), 0o600))
		replace[filepath.Join("shop", name)] = stored
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	path := filepath.Join(dir, "overlay.json")
	require.NoError(t, os.WriteFile(path, overlay, 0o600))
	out, err := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-w", "-overlay", path, "-o", dir, "./shop/cmd/web", "./shop/cmd/worker").CombinedOutput()
	require.NoError(t, err, "%s", out)
	return dir
}

// shopProcess is a running binary of the shop.
type shopProcess struct {
	log    journal
	client http.Client
	stop   func() error
}

func startShop(t *testing.T, bin, name, databaseURL string) *shopProcess {
	dir, err := os.MkdirTemp("", "shop") // the path of a socket must be short
	require.NoError(t, err)
	socket := filepath.Join(dir, "http")
	cmd := exec.Command(filepath.Join(bin, name), socket)
	cmd.Env = append(os.Environ(), "DATABASE_URL="+databaseURL)
	output, err := cmd.StderrPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	p := new(shopProcess)
	var reading sync.WaitGroup
	reading.Go(func() {
		for lines := bufio.NewScanner(output); lines.Scan(); {
			p.log.add(lines.Text())
		}
	})
	p.client.Transport = &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", socket)
	}}
	p.stop = sync.OnceValue(func() error {
		_ = cmd.Process.Signal(syscall.SIGTERM) // Wait reports a process that has ended already
		reading.Wait()
		return cmd.Wait()
	})
	t.Cleanup(func() {
		if err := p.stop(); t.Failed() {
			t.Logf("%s ended with %v, and logged:\n%s", name, err, strings.Join(p.log.after(""), "\n"))
		}
		assert.NoError(t, os.RemoveAll(dir))
	})
	return p
}

// status returns the status of a request, or 0 if the process does not answer.
func (p *shopProcess) status(method, path string) int {
	request, err := http.NewRequest(method, "http://localhost"+path, nil)
	if err != nil {
		return 0
	}
	response, err := p.client.Do(request)
	if err != nil {
		return 0
	}
	response.Body.Close()
	return response.StatusCode
}
