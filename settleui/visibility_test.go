package settleui_test

import (
	"context"
	"errors"
	"html"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
	"github.com/settlemq/settle/internal/testkit/services"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
	"github.com/settlemq/settle/settleui"
	"github.com/settlemq/settle/sqlq"
	"github.com/settlemq/settle/sqlq/batch"
	"github.com/settlemq/settle/sqlq/control"
	"github.com/settlemq/settle/sqlq/schedule"
	"github.com/settlemq/settle/sqlq/sqlite"
)

// markers lists the texts that plantMarkers puts in each field.
var markers = map[settleui.Field][]string{
	settleui.FieldArguments: {"secret-body", "secret-unique"},
	settleui.FieldKeys:      {"secret-key", "secret-unique", "secret-limited-key"},
	settleui.FieldHeaders:   {"secret-header", "secret-name", "secret-correlation", "secret-reply", "secret-limited-header"},
	settleui.FieldProgress:  {"secret-progress"},
	settleui.FieldSteps:     {"secret-step", "secret-value"},
	settleui.FieldResults:   {"secret-result"},
	settleui.FieldErrors:    {"secret-error", "secret-panic", "visibility_test.go", "secret-breaker", "secret-service"},
}

type leakyService struct{}

func (leakyService) Name() string { return "exporter" }

func (leakyService) Serve(ctx context.Context, report func(error)) error {
	report(errors.New("secret-service"))
	<-ctx.Done()
	return nil
}

func markedMessage(plan string) settle.Message {
	return settle.Message{
		Type: plan, Body: []byte(`"secret-body"`), Key: "secret-key",
		Headers: settle.Headers{"tenant": "secret-header", "secret-name": "1"},
	}
}

// plantMarkers runs an app that has jobs in every state, a stalled batch, a broker, limits and problems. A
// request to the returned UI names its hidden fields in the header Hide.
func plantMarkers(t *testing.T) http.Handler {
	ctx := t.Context()
	db, err := sqlite.Open(filepath.Join(t.TempDir(), "app.db"), sqlite.Options{})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	a := app.New(db, app.Config{Logger: new(logBuffer).logger(), UI: settleui.Options{
		MaySee: func(r *http.Request, f settleui.Field) bool { return !slices.Contains(r.Header["Hide"], string(f)) },
	}})
	require.NoError(t, a.Migrate(ctx))

	router := job.NewRouter()
	for _, plan := range []string{"succeed", "retry", "die", "hang"} {
		job.Define[string](plan).Work(router, func(ctx context.Context, _ string, d *settle.Delivery) error {
			_, err := job.Step(ctx, "secret-step", func(context.Context) (string, error) { return "secret-value", nil })
			err = errors.Join(err, job.SetProgress(ctx, 1, 2, "secret-progress"), job.SetResult(ctx, "secret-result"))
			switch {
			case plan == "hang":
				<-t.Context().Done()
			case d.Attempt == 1:
				panic("secret-panic")
			case plan == "retry":
				return errors.New("secret-error")
			case plan == "die":
				return settle.Permanent(errors.New("secret-error"))
			}
			return err
		})
	}
	emails := db.Queue(sqlq.Jobs("jobs", "emails"))
	a.Runtime.Handle(emails, router.Handler(), settle.Options{
		Workers: 4, MaxAttempts: 100, DeadLetter: "emails.dead", Backoff: settle.Backoff{Base: 10 * time.Second, Max: time.Minute},
	})
	orders := new(settlemem.Broker).Queue("orders")
	a.Runtime.Handle(orders, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		if d.Type == "die" {
			return settle.DeadLetter(errors.New("secret-error"))
		}
		return settle.Retry(errors.New("secret-breaker"))
	}, settle.Options{MaxAttempts: 100, DeadLetter: "orders.dead", Breaker: settle.Breaker{After: 3, Pause: time.Hour}})
	a.Runtime.Add(leakyService{})
	a.Schedule("nightly", schedule.Every(3*time.Minute), emails, func(time.Time) settle.Message { return markedMessage("die") })

	for _, queue := range []string{"jobs/emails", "jobs/unconsumed"} {
		for _, l := range []control.Limit{
			{By: control.ByKey}, {By: control.ByKey, Key: "secret-limited-key"}, {By: control.ByHeader("tenant"), Key: "secret-limited-header"},
		} {
			l.Concurrency = 8
			require.NoError(t, a.Control.SetLimit(ctx, queue, l))
		}
	}
	require.NoError(t, a.Control.SetLimit(ctx, "jobs/emails", control.Limit{By: control.ByHeader("tenant"), Concurrency: 8}))
	later := markedMessage("succeed")
	later.Delay = time.Hour
	later.Unique.Key = "secret-unique"
	waiting := markedMessage("succeed")
	waiting.To = "idle"
	require.NoError(t, emails.Publish(ctx, markedMessage("succeed"), markedMessage("hang"), later, waiting))
	b, err := a.Batches(emails).Create(ctx, batch.Name("import"))
	require.NoError(t, err)
	require.NoError(t, b.Publish(ctx, markedMessage("die"), markedMessage("retry"), markedMessage("retry")))
	require.NoError(t, b.Close(ctx))
	letter := markedMessage("die")
	letter.CorrelationID = "secret-correlation"
	letter.ReplyTo = "secret-reply"
	require.NoError(t, orders.Publish(ctx, letter, markedMessage("retry")))
	run(t, a.Runtime)
	time.Sleep(5 * time.Minute)
	return a.UI()
}

func visitorWithout(t *testing.T, ui http.Handler, hidden ...settleui.Field) *visitor {
	return &visitor{t: t, page: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		for _, f := range hidden {
			r.Header.Add("Hide", string(f))
		}
		ui.ServeHTTP(w, r)
	})}
}

var (
	pageLink  = regexp.MustCompile(`href="(\?[^"]*)`)
	askButton = regexp.MustCompile(`<button name="ask" value="([^"]*)"`)
)

// routeOf is equal for addresses that differ only in filters.
func routeOf(t *testing.T, address string) string {
	query, err := url.ParseQuery(strings.TrimPrefix(address, "?"))
	require.NoError(t, err)
	for _, name := range []string{"type", "key", "text", "final", "since", "until", "span"} {
		query.Del(name)
	}
	return query.Encode()
}

// crawl opens the addresses, and every route that their links and confirmations lead to.
func crawl(v *visitor, addresses []string) (pages []view) {
	seen := make(map[string]bool)
	for i := 0; i < len(addresses); i++ {
		if seen[routeOf(v.t, addresses[i])] {
			continue
		}
		seen[routeOf(v.t, addresses[i])] = true
		page := v.open(addresses[i])
		require.Less(v.t, page.code, http.StatusInternalServerError, "%s: %s", page.address, page.text())
		pages = append(pages, page)
		for _, found := range pageLink.FindAllStringSubmatch(page.html, -1) {
			address, _, _ := strings.Cut(html.UnescapeString(found[1]), "#")
			addresses = append(addresses, address)
		}
		if ask := askButton.FindStringSubmatch(page.html); ask != nil && len(page.ids()) > 0 {
			all := page.address + "&ask=" + url.QueryEscape(ask[1])
			addresses = append(addresses, all, all+"&pick="+url.QueryEscape(page.ids()[0]))
		}
	}
	return pages
}

// pagesWith returns the addresses of the pages that contain a text.
func pagesWith(pages []view, text string) (addresses []string) {
	for _, page := range pages {
		if strings.Contains(page.html, text) {
			addresses = append(addresses, page.address)
		}
	}
	return addresses
}

func TestMaySee_NoRouteLeaksAHiddenField(t *testing.T) {
	services.Extended(t)
	onFakeClock(t, func(t *testing.T) {
		ui := plantMarkers(t)
		start := []string{"?", "?view=search&state=retrying", "?view=search&state=dead"}
		open := crawl(visitorWithout(t, ui), start)
		for _, text := range []string{
			"Last error: secret-error", "live subscriptions: ", "makes no progress", "Failed members", "has no effect",
			"Retrying jobs by cause", "Retries and dead letters by cause", "Edit and redrive ·", "All queues in table jobs", "Search jobs", "Schedules ·", "Workers ·", "Services ·",
		} {
			assert.NotEmpty(t, pagesWith(open, text), "the crawl must reach %q", text)
		}
		var everything []settleui.Field
		var known []string // also those that a restricted page does not link to
		for _, page := range open {
			known = append(known, page.address)
		}
		for field, texts := range markers {
			everything = append(everything, field)
			pages := crawl(visitorWithout(t, ui, field), known)
			for _, text := range texts {
				assert.NotEmpty(t, pagesWith(open, text), "%s is shown without MaySee", text)
				assert.Empty(t, pagesWith(pages, text), "%s leaks although %s are hidden", text, field)
			}
			for other, texts := range markers {
				assert.True(t, other == field || len(pagesWith(pages, texts[0])) > 0, "hiding %s also hides %s", field, other)
			}
		}

		linked := crawl(visitorWithout(t, ui, everything...), start)
		assert.Empty(t, pagesWith(linked, "secret"))
		assert.Empty(t, pagesWith(linked, "in arguments or error"), "no page offers a text search of jobs")
		assert.Empty(t, pagesWith(linked, "is not available"), "no link leads to a rejected request")
	})
}

func TestMaySee_RejectsRequestsThatWouldRevealAField(t *testing.T) {
	inBubble(t, func(t *testing.T, d *database) {
		ctl := newControl(d)
		d.publish(1, settle.Message{Type: "bad", Key: "ann", Body: []byte("text")})
		d.consume(nil)
		d.await(sqlq.JobDead, 1)
		without := func(hidden settleui.Field) *visitor {
			return d.standalone(settleui.Options{Control: ctl, MaySee: func(_ *http.Request, f settleui.Field) bool { return f != hidden }})
		}
		anyField := []string{
			d.at("job", "1", "body", ""), d.at("letter", "1", "body", ""), d.at("letter", "1", "edit", ""), "?view=search&text=a",
			d.at("state", "dead", "text", "a"), d.at("view", "causes", "text", "a"), inTable("state", "dead", "text", "a"),
		}
		byKey := []string{d.at("state", "ready", "key", "a"), "?view=search&key=a", inTable("state", "dead", "key", "a", "ask", "delete")}
		byArgument := []string{d.at("state", "dead", "argument", "a=1"), "?view=search&argument=a%3D1", inTable("view", "causes", "state", "dead", "argument", "a=1")}
		const cause = "0123456789"
		byCause := []string{d.at("cause", cause), d.at("state", "retrying", "cause", cause), "?view=search&cause=" + cause, inTable("state", "dead", "cause", cause)}
		more := map[settleui.Field][]string{
			settleui.FieldArguments: append(byArgument, byKey...),
			settleui.FieldKeys:      append(byKey, limitsOfEmails+"&by=key&key=a"),
			settleui.FieldHeaders:   {limitsOfEmails + "&by=header:tenant&key=a"},
			settleui.FieldErrors:    append(byCause, d.at("cause", cause, "ask", "delete")),
		}
		for field := range markers {
			v := without(field)
			for _, address := range slices.Concat(anyField, more[field]) {
				page := v.open(address)
				assert.Equal(t, http.StatusForbidden, page.code, "%s without %s", address, field)
				assert.Contains(t, page.text(), "hidden from you ("+string(field)+")")
				assert.Equal(t, http.StatusForbidden, v.post(address, "do", "delete").code, "POST %s without %s", address, field)
			}
			assert.Equal(t, http.StatusForbidden, v.post(d.at("letter", "1"), "do", "edit", "body", "new").code)
		}
		limit := []string{"do", "set limit", "by", "key", "concurrency", "1"}
		assert.Equal(t, http.StatusForbidden, without(settleui.FieldKeys).post(limitsOfEmails, append(limit, "key", "ann")...).code)
		assert.Equal(t, http.StatusOK, without(settleui.FieldKeys).post(limitsOfEmails, limit...).code)
		assert.Equal(t, []string{"1"}, without(settleui.FieldResults).open(d.at("state", "dead", "key", "ann")).ids())
		assert.Contains(t, without(settleui.FieldErrors).post(d.at("state", "dead"), "ask", "delete", "all", "on").confirm(), "1 dead letter deleted")
	})
}
