package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/urfave/cli/v3"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/sqlq"
)

// Scripts depend on everything that this file lists. Add to the lists; never remove or change an entry.

func TestReleased_Flags(t *testing.T) {
	t.Parallel()
	const selectors = "cause:string= from:string= since:string= until:string= "
	for path, want := range map[string]string{
		"":               "url:string= token:string= subscription:string= table:string=jobs column:map json:bool=false",
		"dead list":      selectors + "each:bool=false newest:bool=false limit:int=20 after:string=",
		"dead show":      "from:string=",
		"dead send-back": selectors + "all:bool=false to:string=",
		"dead delete":    selectors + "all:bool=false yes:bool=false",
		"dead edit":      "body:string= to:string= from:string= force:bool=false yes:bool=false",
		"jobs list":      "state:string= type:string= key:string= id:string= text:string= limit:int=20 after:string= timeout:time.Duration=5s",
		"jobs cancel":    "state:string= all:bool=false dry-run:bool=false yes:bool=false",
		"pause":          "for:time.Duration=0s until:string=",
		"limits set":     "by:string= key:string= concurrency:int=0 rate:float64=0 burst:int=0",
		"ui":             "listen:string=127.0.0.1:8080 read-only:bool=false",
		"depth":          "dead:string=",
		"tail":           "limit:int=10 n:int=10 follow:bool=false f:bool=false",
		"publish":        "messages:bool=false header:map key:string= delay:time.Duration=0s skip:int=0",
		"init":           "down:bool=false outbox:string= dir:string=",
	} {
		cmd := new(shell).commands()
		for name := range strings.FieldsSeq(path) {
			cmd = cmd.Command(name)
			require.NotNil(t, cmd, path)
		}
		var have []string
		for _, flag := range cmd.Flags {
			kind := fmt.Sprintf("%T=%[1]v", flag.Get())
			if _, isMap := flag.(*cli.StringMapFlag); isMap {
				kind = "map"
			}
			for _, name := range flag.Names() {
				have = append(have, name+":"+kind)
			}
		}
		assert.Subset(t, have, strings.Fields(want), path)
	}
}

func TestReleased_Environment(t *testing.T) {
	t.Parallel()
	var have []string
	for _, flag := range new(shell).commands().Flags {
		for _, name := range flag.(cli.DocGenerationFlag).GetEnvVars() {
			have = append(have, flag.Names()[0]+"="+name)
		}
	}
	assert.Subset(t, have, []string{"url=SETTLE_URL", "token=SETTLE_TOKEN", "table=SETTLE_TABLE"})
}

func TestReleased_ExitCodes(t *testing.T) {
	newQueueFile(t, sqlq.Standard("jobs", "orders"), "failed", "timeout")
	assert.Equal(t, 0, call(t, "", "depth", "failed").code)
	declined := &shell{in: strings.NewReader("n\n"), out: io.Discard, errs: io.Discard, interactive: true}
	assert.Equal(t, 1, declined.run(t.Context(), []string{"settle", "dead", "delete", "-all", "failed"}))
	assert.Equal(t, 2, call(t, "", "depth").code)
	assert.Equal(t, 2, call(t, "", "depth", "-table", "absent", "orders").code)
	assert.Equal(t, 3, call(t, "", "dead", "send-back", "-all", "failed").code)
	assert.Equal(t, 4, call(t, "", "dead", "show", "failed", "99").code)
	ctx, interrupt := context.WithCancel(t.Context())
	interrupt()
	assert.Equal(t, 130, declined.run(ctx, []string{"settle", "dead", "list", "failed"}))
}

// fieldsOf returns the fields of the JSON objects in out as name:type, with those of nested arrays.
func fieldsOf(t *testing.T, out string) (fields []string) {
	t.Helper()
	for _, object := range decodeAll[map[string]any](t, out) {
		for name, value := range object {
			fields = append(fields, name+":"+map[string]string{
				"string": "string", "float64": "number", "<nil>": "null", "[]interface {}": "array", "map[string]interface {}": "object",
			}[fmt.Sprintf("%T", value)])
			if list, ok := value.([]any); ok && len(list) > 0 {
				if _, isText := list[0].(string); isText {
					continue
				}
				first, _ := json.Marshal(list[0])
				for _, inner := range fieldsOf(t, string(first)) {
					fields = append(fields, name+"."+inner)
				}
			}
		}
	}
	return fields
}

func TestReleased_JSONFields(t *testing.T) {
	table := sqlq.Standard("jobs", "orders")
	table.Priority = "priority"
	q := newQueueFile(t, table, "orders.dead", "timeout", "\xff")
	seedDeadLetters(t, q, "failed", "timeout")
	const message = "letter:string id:string key:string priority:number correlation_id:string type:string content_type:string headers:object body:string "
	for _, to := range []string{"orders", "orders.dead"} {
		require.NoError(t, q.Publish(t.Context(), settle.Message{
			To: to, ID: "7", Key: "k", Priority: 1, CorrelationID: "c", Type: "t", ContentType: "text/plain", Headers: settle.Headers{"a": "b"}, Body: []byte("x"),
		}))
	}
	for _, c := range []struct{ args, in, want string }{
		{"dead list orders.dead", "", "cause:string letters:number from:string first:string last:string letter:string types:array"},
		{"dead list -each orders.dead", "", message + "cause:string attempts:number from:string died:string body_base64:string"},
		{"dead show orders.dead 1", "", "letter:string cause:string attempts:number from:string died:string body:string"},
		{"tail orders", "", message + "due:string"},
		{"queues", "", "queue:string ready:number scheduled:number retrying:number running:number completed:null dead:number at_least:array"},
		{"jobs list orders", "", "job:string state:string id:string type:string due:string enqueued:string body:string"},
		{"depth orders", "", "queue:string ready:number delayed:number in_work:number unsettled:null dead:number age_seconds:number"},
		{"dead send-back -all failed", "", "done:number refused:number refusals:array refusals.letter:string refusals.why:string"},
		{"dead delete -all -yes failed", "", "done:number refused:number refusals:array"},
		{"publish orders", "x", "published:number refused:null"},
		{"publish -messages orders", "x", "published:number refused:array refused.line:number refused.why:string"},
	} {
		a := call(t, c.in, slices.Concat([]string{"-json"}, strings.Fields(c.args))...)
		assert.Subset(t, fieldsOf(t, a.out), strings.Fields(c.want), "%s: %s", c.args, a.errs)
	}
}
