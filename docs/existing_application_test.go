package docs

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle/internal/testkit/sqltest"
	"github.com/settlemq/settle/sqlq/postgres"
)

func TestExistingApplication_EnqueuesOnTheWebAndRunsInTheWorker(t *testing.T) {
	t.Parallel()
	bin := buildApplication(t)
	url := sqltest.NewDatabase(t, sqltest.Postgres)
	opened, err := postgres.Open(url, postgres.Options{})
	require.NoError(t, err)
	defer opened.Close()
	db := opened.Database()
	sqltest.Exec(t, db, "CREATE TABLE users (email text PRIMARY KEY)")

	worker := runService(t, filepath.Join(bin, "worker"), "DATABASE_URL="+url)
	worker.awaitReady()
	web := runService(t, filepath.Join(bin, "web"), "DATABASE_URL="+url)
	defer func() {
		assert.NoError(t, web.process.Process.Kill())
		assert.Error(t, web.process.Wait())
	}()
	for _, request := range []string{"/signup?email=ann@example.com", "/signup-sql?email=bob@example.com"} {
		assert.Equal(t, "200 OK", web.call("POST", web.public+request))
		worker.await("email sent")
		assert.Contains(t, web.call("POST", web.public+request), "500", "the user exists")
	}
	sqltest.Eventually(t, db, 2, "SELECT count(*) FROM shop_jobs WHERE headers::text LIKE '%email.reminder%' AND processed_at IS NULL")
	assert.Equal(t, 2, sqltest.One[int](t, db, "SELECT count(*) FROM shop_jobs WHERE headers::text LIKE '%email.welcome%'"), "a rollback enqueues nothing")

	assert.Equal(t, "200 OK", web.call("POST", web.public+"/signup?email=nobody"))
	worker.await("job reported")
	assert.Contains(t, web.call("GET", web.public+"/readyz"), "503", "the web server does not call Run")
	worker.stop()
}

// buildApplication builds the binaries of existing-application.md, and returns their directory. An
// overlay places the page's packages in this module, so that they need no go.mod.
func buildApplication(t *testing.T) string {
	adapt := strings.NewReplacer(
		"example.com/shop", "github.com/settlemq/settle/docs/shop",
		"server.ListenAndServe()", "server.Serve(listeners()[server.Addr])",
		`http.HandleFunc("POST /signup"`, `addTestRoutes(s); http.HandleFunc("POST /signup"`,
	)
	files := map[string]string{"cmd/web/routes.go": adapt.Replace(testRoutes)}
	for _, command := range []string{"web", "worker"} {
		files["cmd/"+command+"/adapted.go"] = adaptations
		files["cmd/"+command+"/setup.go"] = testSetUp
	}
	for _, block := range fenced.FindAllStringSubmatch(read(t, "existing-application.md"), -1) {
		if block[1] == "go" {
			first, _, _ := strings.Cut(block[2], "\n")
			require.Regexp(t, `^// [\w/]+\.go$`, first, "a Go block starts with its file name")
			files[first[3:]] = adapt.Replace(block[2])
		}
	}

	dir := t.TempDir()
	replace := make(map[string]string)
	for name, text := range files {
		stored := filepath.Join(dir, strings.ReplaceAll(name, "/", "-"))
		require.NoError(t, os.WriteFile(stored, []byte(text), 0o600))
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

// testSetUp has what runService and adaptations expect of a program.
const testSetUp = `package main

import (
	"log/slog"
	"os"
)

func init() { slog.SetDefault(slog.New(slog.NewJSONHandler(os.Stdout, nil))) }

func exitOnError(err error) {
	if err != nil {
		panic(err)
	}
}
`

// testRoutes exposes what the page's web server does not use.
const testRoutes = `package main

import (
	"database/sql"
	"net/http"
	"os"

	_ "github.com/jackc/pgx/v5/stdlib"

	"example.com/shop/service"
)

func addTestRoutes(s *service.Service) {
	pool, err := sql.Open("pgx", os.Getenv("DATABASE_URL"))
	if err != nil {
		panic(err)
	}
	http.Handle("/readyz", s.App.Health())
	http.HandleFunc("POST /signup-sql", func(w http.ResponseWriter, r *http.Request) {
		if err := s.SignUpSQL(r.Context(), pool, r.FormValue("email")); err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
		}
	})
}
`
