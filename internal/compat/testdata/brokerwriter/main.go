// Command brokerwriter lets a released commit crash on messages and delay them, and prints what the
// broker then holds as JSON. Its argument is kafka, pulsar or rabbit. See ../generate.sh.
package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/settlemq/settle"
)

var (
	ctx = context.Background()
	// name is the prefix of all queues, topics and groups. The output has "$NAME" in its place.
	name       = cmp.Or(victim, "fixture-"+strings.ToLower(rand.Text()))
	deadLetter = name + ".dead"
	errTimeout = errors.New("timeout")
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](v T, err error) T {
	check(err)
	return v
}

func main() {
	time.AfterFunc(3*time.Minute, func() { log.Panic("timed out") })
	writers := map[string]func() any{"kafka": writeKafka, "pulsar": writePulsar, "rabbit": writeRabbit}
	fixture := writers[os.Args[1]]()
	text := must(json.MarshalIndent(fixture, "", "\t"))
	fmt.Println(strings.ReplaceAll(string(text), name, "$NAME"))
}

func message(body string) settle.Message {
	return settle.Message{ID: "id-" + body, Key: "key-" + body, Body: []byte(body), Headers: settle.Headers{"tenant": "müller"}}
}

// serve publishes a message for each outcome, and returns that outcome for it until stop is called.
func serve(src settle.Source, p settle.Publisher, outcomes map[string]settle.Outcome) (stop func()) {
	var rt settle.Runtime
	rt.Handle(src, func(_ context.Context, d *settle.Delivery) settle.Outcome {
		return outcomes[string(d.Body)]
	}, crashOptions(deadLetter))
	running, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		check(rt.Run(running))
		close(ended)
	}()
	for rt.Ready() != nil {
		time.Sleep(10 * time.Millisecond)
	}
	for body := range outcomes {
		check(p.Publish(ctx, message(body)))
	}
	return func() {
		cancel()
		<-ended
	}
}
