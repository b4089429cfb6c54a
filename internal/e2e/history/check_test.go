package history

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
)

// parse builds a history from statements that are separated by semicolons. A statement is a kind or
// one of the shorthands below, an optional message id, and fields such as p=2 or o=ack. Each event
// takes a millisecond. Process 1 is up from the beginning, after any leading limit.
//
//	put ID       publish, accepted
//	run ID       start, return, settled; the outcome is ack unless o= sets it
//	end ID       return, settled
//	limit        change, changed
//	rounds N     N ticks
//	wait DURATION
func parse(t *testing.T, m Model, text string) *History {
	shorthands := map[string][]Kind{"put": {Publish, Accepted}, "run": {Start, Return, Settled}, "end": {Return, Settled}, "limit": {Change, Changed}}
	m.MaxAttempts = 3
	m.Capacity = 1
	m.OutageCost = 1
	h := New(m)
	now := time.Unix(0, 0)
	for statement := range strings.SplitSeq(text, ";") {
		words := strings.Fields(statement)
		if words[0] != "limit" && h.processes[1] == nil {
			h.Append(Event{Kind: Up, Process: 1})
		}
		e := parseFields(t, words[1:])
		kinds := shorthands[words[0]]
		switch {
		case words[0] == "wait":
			now = now.Add(e.Delay)
		case words[0] == "rounds":
			kinds = slices.Repeat([]Kind{Tick}, e.ID)
			e.ID = 0
		case kinds == nil:
			kinds = []Kind{Kind(words[0])}
		}
		for _, kind := range kinds {
			now = now.Add(time.Millisecond)
			e := e
			e.Kind = kind
			e.At = now
			e.Finish.At = now
			e.Message.Due = now
			if kind != ScheduledRan {
				e.Instant = now
			}
			if kind == Start && e.Message.TimeLimit > 0 {
				e.Deadline = now.Add(e.Message.TimeLimit)
			}
			if kind == Settled && e.Outcome.failure() {
				e.Outcome = Retry
			}
			if !slices.Contains([]Kind{Start, Return, Settled, Refuse}, kind) {
				e.Attempt = 0
			}
			h.Append(e)
		}
	}
	return h
}

func parseFields(t *testing.T, words []string) Event {
	e := Event{Process: 1, Attempt: 1, Outcome: Ack, Count: 1, Message: &Message{Scope: "queue"}, Limit: new(Limit)}
	e.Record = &Record{State: "succeeded", Attempts: 1, Result: "1/1", Progress: "1/1"}
	e.Finish = &Finish{Total: 1, Succeeded: 1}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		n, _ := strconv.Atoi(value)
		switch name {
		case "p":
			e.Process = n
		case "a":
			e.Attempt = n
		case "o":
			e.Outcome = Outcome(value)
		case "err":
			e.Err = value
		case "lease-lost":
			e.Err = settle.ErrLeaseLost.Error()
		case "count":
			e.Count = n
		case "instant":
			e.Instant = time.Unix(int64(n), 0)
		case "sees":
			e.Visible = []int{n}
		case "batch":
			e.Batch = int64(n)
		case "key":
			e.Message.Key = value
		case "scope":
			e.Message.Scope = value
		case "unique":
			e.Message.UniqueKey = value
		case "per":
			e.Message.PeriodKey = value
		case "seconds": // the job's time limit, or the time that a handler has
			e.Message.TimeLimit = time.Duration(n) * time.Second
		case "paused-key":
			e.Limit.PausedKey = value
		case "concurrency":
			e.Limit.Concurrency = n
		case "rate":
			e.Limit.Rate = float64(n)
		case "note":
			e.Note = value
		case "of":
			e.Subject = value
		case "state":
			e.Record.State = value
		case "attempts":
			e.Record.Attempts = n
		case "unended":
			e.Record.Unended = n
		case "result":
			e.Record.Result = value
			e.Record.Progress = value
		case "member":
			e.Message.JobBatch = 1
		case "job":
			e.Finish.Job = value
		case "succeeded":
			e.Finish.Succeeded = n
		case "total":
			e.Finish.Total = n
		case "parent":
			e.Parent = n
		case "expires":
			e.Message.Expires = time.Second
		case "expired":
			e.Note = settle.ErrExpired.Error()
			e.Outcome = Drop
			e.Finish.Expired = 1
		case "kills":
			e.Message.Kills = true
		case "crashed":
			e.Note = settle.ErrCrashed.Error()
		case "partition":
			e.Place = &Place{Partition: int32(n), Offset: int64(e.ID)}
		case "interrupted":
			e.Interrupted = true
		case "single":
			e.Message.AttemptLimit = 1
		case "cut-short":
			e.Note = settle.ErrInterrupted.Error()
		case "paused":
			e.Limit.Paused = true
		default:
			var err error
			if e.ID == 0 && strings.Trim(word, "0123456789") == "" {
				e.ID, err = strconv.Atoi(word)
				e.Delivery = int64(e.ID)
				e.Batch = int64(e.ID)
			} else {
				e.Delay, err = time.ParseDuration(word)
			}
			require.NoError(t, err, word)
		}
	}
	return e
}

// doctored lists histories with a gap. The first filling breaks no rule, and the second breaks
// exactly the named one.
var doctored = []struct {
	rule, name    string
	model         Model
	history       string
	sound, broken string
}{
	{"only accepted messages run", "rolled back", Model{}, "publish 1; %s 1; run 1", "accepted", "aborted"},
	{"only accepted messages run", "never published", Model{}, "%s; run 1", "publish 1", "info"},
	{"every message ends", "lost", Model{}, "put 1; run 1 o=retry; %s", "run 1 a=2", "info"},
	{"every message ends", "dropped by the runtime", Model{}, "put 1; %s; settled 1 o=drop", "cancel 1", "info"},
	{"every message ends", "missing dead letter", Model{}, "put 1; run 1 o=dead-letter; %s", "dead 1", "info"},
	{"every message ends", "lost in a redrive", Model{}, "put 1; run 1 o=dead-letter; dead 1; redrive 1; %s", "run 1", "info"},
	{"every message ends", "missing effect", Model{Effects: TxEffects}, "put 1; run 1; %s", "effect 1", "info"},
	{"every message ends", "last debounced value", Model{Unique: Debounce}, "put 1 unique=x; put 2 unique=x; run %s", "2", "1"},
	{"a message ends once", "table", Model{}, "put 1; run 1; cut; heal; start 1; return 1; settled 1 %s", "err=lost", ""},
	{"a message ends once", "broker", Model{Broker: true}, "put 1; run 1; %s; run 1", "lost", "info"},
	{"a message ends once", "lost reply", Model{}, "put 1; start 1; cancel 1; cancelled 1; return 1; %s settled 1", "cut; heal;", ""},
	{"a message ends once", "cancelled", Model{}, "put 1; start 1; cancel 1; cancelled 1; return 1; settled 1 %s", "o=drop", ""},
	{"crashes do not multiply messages", "bad deploy", Model{Broker: true, BadDeploy: true}, "put 1; kill p=2; run 1; run 1; run 1; %s", "info", "run 1"},
	{"an effect happens once", "twice", Model{Effects: InboxEffects}, "put 1; run 1; effect 1 count=%s", "1", "2"},
	{"an effect happens once", "without an ack", Model{Effects: TxEffects}, "put 1; run 1 o=%s; effect 1", "ack", "drop"},
	{"only failures spend attempts", "snooze", Model{}, "put 1; run 1 o=%s; run 1 a=2", "retry", "snooze"},
	{"only failures spend attempts", "graceful stop", Model{CrashCost: CrashCostsAll}, "put 1; %s; down; run 1 p=2 a=2", "kill", "stop"},
	{"only failures spend attempts", "handover", Model{HandoverCosts: true}, "put 1; handover; run 1 a=%s", "2", "3"},
	{"only failures spend attempts", "late report of a lost lease", Model{}, "put 1; run 1 p=2 a=2; lost %s", "lease-lost", "err=timeout"},
	{"only failures spend attempts", "later loss of a lease", Model{}, "put 1; put 2; run 1 p=2 a=2; run 2 p=%s; lost lease-lost", "2", "1"},
	{"only failures spend attempts", "row lock", Model{}, "put 1; start 1; kill; down; run 1 p=2 a=%s", "1", "2"},
	{"only failures spend attempts", "redrive", Model{}, "put 1; run 1 o=retry; run 1 a=2 o=dead-letter; dead 1; redrive 1; run 1 a=%s", "1", "2"},
	{"only failures spend attempts", "dead letter", Model{}, "put 1; run 1 o=retry; run 1 a=2 o=retry; %s; dead 1", "run 1 a=3 o=panic", "info"},
	{"only failures spend attempts", "unknown type", Model{UnknownGrace: time.Second}, "put 1; refuse 1; wait %s; refuse 1; dead 1", "1s", "100ms"},
	{
		"only failures spend attempts", "stall before the router",
		Model{UnknownGrace: time.Second},
		"put 1; refuse 1; settled 1 o=snooze; refuse 1; %s; dead 1", "wait 1s; settled 1 o=dead-letter", "settled 1 o=dead-letter; wait 1s",
	},
	{
		"only failures spend attempts", "claimed ahead",
		Model{CrashCost: CrashCostsAhead},
		"put 1; put 2; start 1; crash; down; start 1 p=2 a=2; crash p=2; down p=2; run 1 p=3 a=3; run 2 p=3 a=%s", "2", "3",
	},
	{
		"only failures spend attempts", "waiting for a limit",
		Model{CrashCost: CrashCostsClaimed},
		"limit %s; put 1; put 2; start 1; crash; down; run 1 p=2 a=2; run 2 p=2 a=2", "rate=100", "",
	},
	{oneStartRule, "crash", Model{OneStart: true}, "put 1 %s; start 1; kill; down; run 1 p=2", "", "single"},
	{oneStartRule, "deploy", Model{OneStart: true}, "put 1 single; start 1; return 1 o=retry interrupted; settled 1 o=%s; run 1 p=2", "snooze", "release"},
	{oneStartRule, "deploy on a broker", Model{OneStartInDrain: true, Broker: true}, "put 1 single; start 1; kill; return 1 o=retry interrupted; settled 1 o=%s; down; dead 1 cut-short", "dead-letter", "release"},
	{
		oneStartRule, "redelivery after a deploy",
		Model{OneStartInDrain: true, Broker: true},
		"put 1 single; start 1; kill; return 1 o=retry interrupted; settled 1 o=dead-letter; down; %s run 1 p=2", "dead 1 cut-short; redrive 1;", "",
	},
	{oneStartRule, "only prefetched", Model{OneStartInDrain: true, Broker: true}, "put 1 single; %s kill; down; dead 1 cut-short", "start 1;", ""},
	{oneStartRule, "redrive", Model{OneStart: true}, "put 1 single; start 1; kill; down; %s run 1 p=2", "dead 1 cut-short; redrive 1;", ""},
	{oneStartRule, "no interruption", Model{OneStart: true}, "put 1 single; %s; down; dead 1 cut-short", "kill", "stop"},
	{oneStartRule, "higher limit", Model{OneStart: true}, "put 1 %s; start 1; kill; down; dead 1 cut-short", "single", ""},
	{"retries are bounded", "not counted", Model{}, "put 1; run 1 o=retry; run 1 a=%s", "2", "1"},
	{"retries are bounded", "progress", Model{}, "put 1; run 1 o=retry; start 1 a=2; %s; end 1 o=retry; run 1 a=2", "step 1", "info"},
	{"retries are bounded", "not counted after progress", Model{}, "put 1; start 1; step 1; end 1 o=retry; run 1 a=%s", "2", "1"},
	{"retries are bounded", "above the limit", Model{}, "put 1; run 1 o=retry; run 1 a=2 o=retry; run 1 a=3 o=retry; %s", "dead 1", "run 1 a=4"},
	{"no delivery is early", "delayed message", Model{}, "put 1 1s; wait %s; run 1", "1s", "900ms"},
	{"no delivery is early", "panic", Model{}, "put 1; run 1 o=panic 1s; wait %s; run 1 a=2", "1s", "1ms"},
	{"no delivery is early", "delay in the process", Model{Broker: true}, "put 1; run 1 o=snooze 1s; %s; run 1", "early", "info"},
	{"order holds", "unknown type", Model{Order: FIFO}, "put 1 key=k; put 2 key=%s; refuse 1; run 2; run 1", "other", "k"},
	{"order holds", "snooze", Model{Order: FIFO}, "put 1 key=k; put 2 key=k; run 1 o=snooze; %s", "run 1; run 2", "run 2; run 1"},
	{"order holds", "handover", Model{Order: HandoverOrder}, "put 1 key=k; put 2 key=k; %s; down; run 2 p=2; run 1 p=2", "kill", "stop"},
	{"one job per key runs", "FIFO", Model{Order: FIFO}, "put 1 key=k; put 2 key=k; start 1; run 2 p=2; end 1 %s", "err=lost", ""},
	{"one job per key runs", "lane", Model{Lane: true}, "put 1 key=k; put 2 key=k; start 1; run 2 p=%s; end 1", "2", "1"},
	{
		"one job per key runs", "cancelled unique job",
		Model{Unique: UniqueUntilDone},
		"put 1 unique=x; start 1; cancel 1; cancelled 1; put 2 unique=x; %s", "end 1 o=drop; run 2", "run 2; end 1 o=drop",
	},
	{"only duplicates are skipped", "free key", Model{Unique: UniqueUntilDone}, "put 1 unique=x; %s", "publish 2 unique=x; duplicate 2; run 1", "run 1; publish 2 unique=x; duplicate 2"},
	{"only duplicates are skipped", "running job", Model{Unique: UniqueWhileWaiting}, "put 1 unique=x; %s; end 1", "publish 2 unique=x; duplicate 2; start 1", "start 1; publish 2 unique=x; duplicate 2"},
	{"only duplicates are skipped", "within the period", Model{Unique: UniqueForPeriod}, "put 1 unique=x; run 1; put 2 unique=%s; run 2", "y", "x"},
	{"the last debounced value runs last", "retry", Model{Unique: Debounce}, "put 1 unique=x; run 1 o=retry; put 2 unique=x; %s", "run 1 a=2; run 2", "run 2; run 1 a=2"},
	{"the concurrency limit holds", "scopes", Model{}, "limit concurrency=1; put 1; put 2 scope=%s; start 1; run 2 p=2; end 1", "other", "queue"},
	{"the concurrency limit holds", "batch", Model{}, "limit concurrency=1; put 1; put 2; start 1; run 2 batch=%s; end 1", "1", "2"},
	{"the concurrency limit holds", "lowered", Model{}, "limit concurrency=2; put 1; put 2; limit concurrency=1; rounds %s; start 1; run 2; end 1", "24", "25"},
	{
		"the concurrency limit holds", "until the commit",
		Model{Effects: TxEffects},
		"limit concurrency=1; put 1; put 2; start 1; return 1; start 2; read 2 %s; settled 1; end 2; effect 1; effect 2", "sees=1", "",
	},
	{"the rate limit holds", "window", Model{}, "limit rate=1; put 1; put 2; put 3; run 1; run 2; wait %s; run 3", "1s", "1ms"},
	{"a pause holds", "late start", Model{}, "put 1; limit paused; rounds %s; run 1", "24", "25"},
	{"no further job of a paused key starts", "late start", Model{}, "put 1 key=a; limit paused-key=a; rounds %s; run 1", "24", "25"},
	{"no further job of a paused key starts", "other key", Model{}, "put 1 key=%s; limit paused-key=a; rounds 25; run 1", "b", "a"},
	{"ready work is not starved", "paused key", Model{}, "put 1 key=%s; limit paused-key=a; rounds 200; limit; run 1", "a", "b"},
	{"ready work is not starved", "stall", Model{}, "put 1; rounds %s; run 1", "99", "101"},
	{"ready work is not starved", "effect seen late", Model{Effects: TxEffects}, "put 1; %s; effect 1", "run 1; rounds 200", "rounds 200; run 1"},
	{"ready work is not starved", "pause", Model{}, "put 1; limit %s; rounds 200; limit; run 1", "paused", ""},
	{"ready work is not starved", "other scope", Model{Fair: true}, "put 1 scope=%s; put 2; rounds 60; run 1; rounds 60; run 2", "queue", "other"},
	{"order holds", "on a broker", Model{Order: FIFO, Broker: true}, "put 1 key=k; put 2 key=k; %s; run 2; run 1", "lost", "info"},
	{"the record matches the runs", "cancelled", Model{}, "put 1; cancel 1; cancelled 1; recorded 1 result= state=%s", "cancelled", "succeeded"},
	{"the record matches the runs", "missing attempt", Model{}, "put 1; run 1 p=2 o=retry; run 1 a=2; recorded 1 attempts=%s", "2", "1"},
	{"the record matches the runs", "crash", Model{}, "put 1; start 1 p=2; kill p=2; down p=2; run 1; recorded 1 attempts=2 unended=%s", "1", "0"},
	{"the record matches the runs", "stalled run", Model{}, "put 1; run 1 p=2 lease-lost; run 1 a=2; recorded 1 attempts=2 unended=%s", "1", "2"},
	{"the record matches the runs", "missing end", Model{}, "put 1; run 1; recorded 1 unended=%s", "0", "1"},
	{"the record matches the runs", "lost lease", Model{}, "put 1; start 1 p=2; run 1; end 1 p=2 err=lost; recorded 1 attempts=2 result=%s", "1/1", "2/1"},
	{"a stored step does not run again", "retry", Model{}, "put 1; start 1; step 1; %s; end 1 o=retry; start 1 a=2; step 1; end 1", "info", "stored 1"},
	{"a stored step does not run again", "two results", Model{}, "put 1; start 1; stored 1 note=a; stored 1 note=%s; end 1", "a", "b"},
	{"a stored step does not run again", "two writes", Model{}, "put 1; run 1; written 1 count=%s", "1", "2"},
	{"a stored step does not run again", "no write", Model{}, "put 1; start 1; stored 1; end 1; written 1 count=%s", "1", "0"},
	{"a job batch finishes once, after its members", "missing", Model{}, "put 1 member; close; run 1; %s", "finished", "info"},
	{"a job batch finishes once, after its members", "doubled", Model{}, "put 1 member; close; run 1; finished job=7; finished job=%s", "7", "8"},
	{"a job batch finishes once, after its members", "open", Model{}, "put 1 member; run 1; %s", "close; finished", "finished; close"},
	{
		"a job batch finishes once, after its members", "early",
		Model{},
		"put 1 member; close; run 1 o=%s; finished succeeded=0; run 1", "dead-letter; dead 1; redrive 1", "snooze",
	},
	{"a job batch finishes once, after its members", "counts", Model{}, "put 1 member; close; run 1; finished succeeded=%s", "1", "0"},
	{"a job batch finishes once, after its members", "child", Model{}, "close; close count=2 parent=1; %s", "finished count=2 total=0 succeeded=0; finished", "finished; finished count=2 total=0 succeeded=0"},
	{"a job batch finishes once, after its members", "failed child", Model{}, "put 1 member; run 1 o=drop; close parent=2; close count=2; finished succeeded=0; finished count=2 succeeded=%s", "0", "1"},
	{"a job batch finishes once, after its members", "added member", Model{}, "put 1 member; close; start 1; publish 2 member; end 1; finished; %s", "info", "run 2"},
	{"a job batch finishes once, after its members", "expired member", Model{}, "put 1 member expires; close; wait 1s; settled 1 expired; finished succeeded=0 %s", "expired", ""},
	{"a message expires on time", "early", Model{}, "put 1 expires; wait %s; settled 1 expired; wait 1s; info", "1s", "900ms"},
	{"a message expires on time", "retry", Model{}, "put 1 expires; start 1; wait %s; end 1 o=retry; run 1 a=2", "900ms", "1s"},
	{"a message expires on time", "stored step", Model{}, "put 1 expires; start 1; %s; wait 1s; end 1 o=retry; run 1 a=2", "step 1", "info"},
	{"only failures spend attempts", "snooze past the expiry", Model{}, "put 1 expires; start 1; %s; wait 1s; end 1 o=snooze; dead 1 expired", "step 1", "info"},
	{"a message expires on time", "new process", Model{}, "put 1 expires; wait %s; up p=2; run 1 p=2", "900ms", "1s"},
	{"every message ends", "redriven after its deadline", Model{}, "put 1 expires; run 1 o=dead-letter; dead 1; wait 1s; redrive 1; %s", "run 1", "info"},
	{"the record matches the runs", "expired", Model{}, "put 1 expires; wait 1s; cancel 1; settled 1 expired; recorded 1 result= state=%s", "expired", "cancelled"},
	{"no delivery is early", "stored delay", Model{Broker: true, StoresDelays: true}, "put 1; run 1 o=snooze 1s; early; wait %s; run 1", "1s", "1ms"},
	{"a crashing message is dead-lettered alone", "bound", Model{MaxCrashes: 1}, "put 1 kills; " + strings.Repeat("start 1; crash; down; ", 4) + "%s; dead 1 crashed", "info", "start 1; crash; down"},
	{"a crashing message is dead-lettered alone", "survived run", Model{MaxCrashes: 1}, "put 1 kills; start 1; %s; " + strings.Repeat("start 1; crash; down; ", 4) + "dead 1 crashed", "lost; end 1 o=retry err=lost", "crash; down"},
	{"a lost session is not a crash", "healthy", Model{MaxCrashes: 1}, "put 1; " + strings.Repeat("start 1; lost; end 1 o=retry err=lost; ", 4) + "%s", "run 1", "dead 1 crashed"},
	{"a lost session is not a crash", "bad deploy", Model{MaxCrashes: 1, BadDeploy: true}, "put 1; start 1; %s; dead 1 crashed", "kill; down", "cut; heal; end 1 o=retry err=lost"},
	{"a crashing message is dead-lettered alone", "duplicate", Model{MaxCrashes: 1}, "put 1 kills; " + strings.Repeat("start 1; crash; down; ", 5) + "dead 1 crashed count=%s", "2", "1"},
	{"a crashing message is dead-lettered alone", "cause", Model{MaxCrashes: 1}, "put 1 kills; start 1; crash; down; %s", "dead 1 crashed", "run 1 p=2 o=dead-letter; dead 1"},
	{"a crashing message is dead-lettered alone", "bystander", Model{MaxCrashes: 1}, "put 1 kills; put 2; start 1; start 2; crash; down; dead 1 crashed; %s", "run 2 p=2", "dead 2 crashed"},
	{"partition order holds", "retry", Model{}, "put 1; put 2; run 1 partition=0 o=retry; run 2 partition=%s; run 1 partition=0 a=2", "1", "0"},
	{"partition order holds", "overlap", Model{}, "put 1; put 2; start 1 partition=0; run 2 partition=%s; end 1", "1", "0"},
	{"partition order holds", "fault", Model{Broker: true}, "put 1; put 2; run 1 partition=0 o=%s; lost; run 2 partition=0; run 1 partition=0", "ack", "retry"},
	{"one job per key and period is stored", "doubled", Model{Period: time.Second}, "put 1 per=x; run 1; wait %s; put 2 per=x; run 2", "1s", "900ms"},
	{"one job per key and period is stored", "next period", Model{Period: time.Second}, "put 1 per=x; run 1; wait %s; publish 2 per=x; duplicate 2", "900ms", "1s"},
	{"one job per key and period is stored", "rolled back", Model{Period: time.Second}, "publish 1 per=x; %s; publish 2 per=x; duplicate 2", "accepted 1; run 1", "aborted 1"},
	{"starts within a minute share one run", "missing", Model{RunOnStart: true}, "%s", "at-start", "info"},
	{"starts within a minute share one run", "doubled", Model{RunOnStart: true}, "at-start note=7; wait %s; up p=2; at-start note=8", "1m", "59s"},
	{"starts within a minute share one run", "redelivered", Model{RunOnStart: true}, "at-start note=7; at-start note=%s", "7", "8"},
	{"a handler gets its time limit", "shorter", Model{Timeout: time.Minute}, "put 1 seconds=1; run 1 seconds=%s", "1", "60"},
	{"a handler gets its time limit", "longer", Model{Timeout: time.Minute}, "put 1 seconds=3600; run 1 seconds=%s", "3600", "60"},
	{"a handler gets its time limit", "queue", Model{Timeout: time.Minute}, "put 1; run 1 %s", "seconds=60", ""},
	{"concurrent migrations succeed", "race", Model{}, "up p=2; migrate; migrate p=2; migrated; migrated p=2 %s", "", "err=exists"},
	{"concurrent migrations succeed", "fault", Model{}, "up p=2; migrate; %s; migrated err=reset", "cut; heal", "kill p=2"},
	{
		"an outage within the manual's limit repeats no finished job", "length",
		Model{CoveredOutage: 15 * time.Second},
		"put 1; start 1; cut; return 1; wait %s; heal; run 1 p=2 a=2; settled 1 err=lost", "15s", "14s",
	},
	{
		"an outage within the manual's limit repeats no finished job", "silent connections",
		Model{CoveredOutage: 15 * time.Second},
		"put 1; start 1; cut; heal; return 1; wait 30s; %s; run 1 p=2 a=2", "kill; down", "info",
	},
	{
		"an outage within the manual's limit repeats no finished job", "outcome",
		Model{CoveredOutage: 15 * time.Second},
		"put 1; start 1; cut; heal; end 1 o=%s err=timeout; run 1 p=2 a=2", "retry", "ack",
	},
	{"a job runs in its own queue", "missing", Model{}, "second-accepted count=2; second-ran count=%s", "2", "1"},
	{"a job runs in its own queue", "misrouted", Model{}, "put 1; run 1; %s", "info", "misrouted 1"},
	{"the relay keeps the order of a key", "overtaken", Model{}, "second-relayed count=2 note=a; second-relayed count=1 note=%s", "b", "a"},
	{"the relay keeps the order of a key", "copy", Model{}, "second-relayed count=1 note=a; second-relayed count=3 note=a; second-relayed count=%s note=a", "1", "2"},
	{runIDRule, "two IDs", Model{}, "scheduled-ran instant=1 note=a; scheduled-ran instant=1 note=%s", "a", "b"},
	{runIDRule, "two runs", Model{}, "scheduled-ran instant=1 note=a; scheduled-ran instant=2 note=%s", "b", "a"},
	{"a paused schedule publishes nothing", "made up", Model{}, "schedule-paused; wait 9s; schedule-resuming; scheduled-ran instant=%s", "10", "8"},
	{"a paused schedule publishes nothing", "still paused", Model{}, "wait 9s; schedule-paused; scheduled-ran instant=%s", "8", "10"},
	{slowRule, "delay", coversSlowness, "put 1; slow %s; start 1; return 1; fast; run 1 p=2 a=2; settled 1 err=lost", "3s", "2s"},
	{slowRule, "outcome", coversSlowness, "put 1; start 1; slow 2s; end 1 o=%s err=timeout; run 1 p=2 a=2", "retry", "ack"},
	{slowRule, "earlier slowness", coversSlowness, "put 1; slow 2s; %s; end 1 err=lost; run 1 p=2 a=2", "fast; start 1", "start 1; fast"},
	{slowRule, "other fault", coversSlowness, "put 1; start 1; slow 2s; %s; end 1 err=lost; run 1 p=2 a=2", "cut; heal", "lost"},
	{slowRule, "lost lease", coversSlowness, "put 1; start 1; slow 2s; lost; end 1 o=retry err=lost %s; run 1 p=2 a=2", "", "interrupted"},
	{slowRule, "cancelled job", coversSlowness, "put 1; start 1; slow 2s; %s; end 1 o=drop interrupted", "cancel 1", "info"},
	{slowRule, "shutdown", coversSlowness, "put 1; start 1; slow 2s; %s; end 1 interrupted", "stop", "info"},
	{slowRule, "time limit", coversSlowness, "put 1 seconds=1; start 1 seconds=1; slow 2s; wait %s; end 1 interrupted", "1s", "900ms"},
	{"every workflow ends", "hangs", Model{}, "flow-enqueued of=a; flow-succeeded of=%s", "a", "b"},
	{repeatRule, "two results", Model{}, "flow-saw of=a note=1; flow-saw of=b note=2; flow-saw of=a note=%s", "1", "2"},
	{repeatRule, "two writes", Model{}, "flow-written of=a count=%s", "1", "2"},
	{repeatRule, "no write", Model{}, "flow-written of=a count=%s", "1", "0"},
	{signalRule, "second value", Model{}, "flow-signal of=a note=1; flow-signal of=a note=2; flow-received of=a note=%s", "1", "2"},
	{signalRule, "another job's", Model{}, "flow-signal of=%s note=1; flow-received of=a note=1", "a", "b"},
	{"a cancellation reaches the descendants", "one waits", Model{}, "flow-stopped of=a count=%s", "0", "1"},
	{"a resume revives a child at most once", "twice", Model{}, "flow-resume of=a; flow-resume of=b; flow-failures of=a count=%s", "2", "3"},
	{"every workflow ends", "deleted", Model{}, "flow-enqueued of=a; flow-erased of=%s count=0", "a", "b"},
	{flowDeathRule, "unreadable steps", Model{}, "kill; down; flow-dead of=a %s", "crashed", "note=unreadable"},
	{flowDeathRule, "graceful deploy", Model{}, "%s; down; flow-dead of=a cut-short", "kill", "stop"},
	{orderRule, "redriven child", Model{}, "order-placed of=a; order-refunded of=a; flow-succeeded of=a; order-shipped of=%s", "b", "a"},
	{orderRule, "interrupted step", Model{}, "order-placed of=a; order-shipped of=a; kill; down; order-%s of=a", "shipped", "refunded"},
	{orderRule, "neither", Model{}, "order-placed of=a; order-refunded of=%s; flow-succeeded of=a", "a", "b"},
	{"a step keeps its attempt limit", "crash", Model{}, "order-attempt of=a; kill; down; flow-resume of=%s; order-attempt of=a", "a", "b"},
	{turnRule, "overtaken", Model{}, "chat-sent of=a note=1; chat-sent of=a note=2; chat-received of=a note=%s", "1", "2"},
	{turnRule, "received twice", Model{}, "chat-sent of=a note=1; chat-received of=a note=1; chat-received of=a note=1 count=%s", "1", "2"},
	{turnRule, "another winner", Model{}, "chat-sent of=a note=1; chat-sent of=a note=2; chat-received of=a note=1; chat-received of=a note=2 count=%s", "2", "1"},
	{sendRule, "lost", Model{}, "chat-sent of=a note=1; flow-succeeded of=a; chat-received of=%s note=1; chat-sent of=b note=1", "a", "b"},
	{sendRule, "both", Model{}, "chat-sent of=a note=1; chat-received of=a note=1; flow-succeeded of=a; chat-dead of=%s note=1 err=unread", "b", "a"},
	{sendRule, "no reason", Model{}, "chat-sent of=a note=1; flow-succeeded of=a; chat-dead of=a note=1 err=%s", "unread", ""},
	{sendRule, "deleted", Model{}, "chat-sent of=a note=1; flow-succeeded of=a; flow-erased of=%s count=0", "a", "b"},
	{"a job keeps its version", "two paths", Model{}, "chat-replied of=a count=1; chat-replied of=a count=%s", "1", "2"},
	{"a job keeps its version", "outdated worker", Model{}, "chat-outdated of=a; chat-replied of=a count=%s", "1", "2"},
	{"a deleted workflow leaves no data", "steps", Model{}, "flow-erased of=a count=%s", "0", "1"},
	{lostHostRule, "late", Model{}, "up p=2; kill; down; vanish; rounds %s p=2; freed", "399", "400"},
	{lostHostRule, "never", Model{}, "up p=2; kill; down; vanish; %s; rounds 400 p=2", "freed", "info"},
	{
		"ready work is not starved", "lost host",
		Model{},
		"up p=2; put 1; kill; down; vanish; rounds 200 p=2; freed; rounds %s p=2; run 1 p=2", "90", "110",
	},
}

const oneStartRule = "an attempt limit of 1 allows one start"

const repeatRule = "a workflow repeats no finished step or child"

const signalRule = "the first signal wins"

const turnRule = "signals and messages are received in turn"

const sendRule = "an accepted signal or message is received or dead-lettered"

const flowDeathRule = "only its own failure or a crash dead-letters a workflow's job"

const orderRule = "an order is shipped or refunded, never both"

const lostHostRule = "the transactions of a lost host end"

const runIDRule = "the copies of a scheduled run share an ID"

const slowRule = "a slow database repeats no finished job and cancels no handler"

var coversSlowness = Model{CoveredDelay: 2 * time.Second}

func TestCheck_FindsDoctoredHistories(t *testing.T) {
	tested := map[string]bool{}
	for _, c := range doctored {
		tested[c.rule] = true
		t.Run(c.rule+"/"+c.name, func(t *testing.T) {
			assert.Empty(t, parse(t, c.model, fmt.Sprintf(c.history, c.sound)).Check())
			violations := parse(t, c.model, fmt.Sprintf(c.history, c.broken)).Check()
			require.NotEmpty(t, violations)
			for _, v := range violations {
				assert.Equal(t, c.rule, v.Rule, "%v", v)
				assert.NotEmpty(t, v.Events)
			}
		})
	}
	for _, rule := range rules {
		assert.True(t, tested[rule.name], "no doctored history for %q", rule.name)
	}
}

func TestRounds_WaitForEveryLiveProcess(t *testing.T) {
	h := parse(t, Model{}, "up p=2; rounds 5; rounds 1 p=2; rounds 5")
	assert.Equal(t, 1, h.Rounds())
	assert.Equal(t, 3, parse(t, Model{}, "up p=2; rounds 5; kill p=2; rounds 3").Rounds())
}

func TestJournal_ReadsEachCompleteEventOnce(t *testing.T) {
	path := filepath.Join(t.TempDir(), "journal")
	reader, err := Open(path, 0)
	require.NoError(t, err)
	defer reader.Close()
	writer, err := Open(path, 7)
	require.NoError(t, err)
	defer writer.Close()
	h := New(Model{})
	read := func(text string) {
		_, err := writer.file.WriteString(text)
		require.NoError(t, err)
		require.NoError(t, reader.ReadInto(h))
	}

	writer.Record(Event{Kind: Tick})
	read(`{"Kind":`)
	require.Len(t, h.Events, 1)
	assert.Equal(t, 7, h.Events[0].Process)
	read(`"cut"}` + "\n")
	require.Len(t, h.Events, 2)
	assert.Equal(t, Cut, h.Events[1].Kind)
}
