// Command ledgerwriter consumes ten Kafka records with a released commit, leaves three of them
// unfinished, and prints the group's commit as JSON. See ../generate.sh.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/kafka"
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
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()
	name := "fixture-" + rand.Text() // of the topic and the group
	client := must(kgo.NewClient(kgo.SeedBrokers(os.Args[1])))
	admin := kadm.NewClient(client)
	must(admin.CreateTopic(ctx, 1, -1, nil, name))
	defer admin.DeleteTopic(ctx, name)
	defer admin.DeleteGroup(ctx, name)
	for i := range 10 {
		check(client.ProduceSync(ctx, &kgo.Record{Topic: name, Value: []byte(strconv.Itoa(i))}).FirstErr())
	}

	running, stop := context.WithCancel(ctx)
	defer stop()
	handler := func(_ context.Context, d *settle.Delivery) settle.Outcome {
		switch string(d.Body) {
		case "2":
			return settle.RetryAfter(time.Minute, errors.New("timeout"))
		case "4":
			return settle.Snooze(time.Minute)
		case "7":
			return settle.RetryAfter(100*365*24*time.Hour, errors.New("timeout"))
		case "9":
			time.AfterFunc(time.Second, stop)
		}
		return settle.Ack()
	}
	broker := must(kafka.New(kafka.Config{Brokers: os.Args[1:]}))
	var rt settle.Runtime
	rt.Handle(&kafka.Subscription{Broker: broker, Topic: name, Group: name}, handler, settle.Options{Workers: 1})
	check(rt.Run(running))

	commit := must(admin.FetchOffsets(ctx, name))[name][0]
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{"offset": commit.At, "metadata": commit.Metadata}))
}
