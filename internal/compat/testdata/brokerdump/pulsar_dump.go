package main

import (
	"encoding/json"
	"log"
	"net/http"
	"os"
	"slices"
	"strings"

	client "github.com/apache/pulsar-client-go/pulsar"
	pulsarlog "github.com/apache/pulsar-client-go/pulsar/log"

	"github.com/settlemq/settle/pulsar"
)

type pulsarTopic struct {
	Subscriptions []string
	Messages      []pulsarMessage `json:",omitempty"`
}

type pulsarMessage struct {
	Body       string
	Key        string `json:",omitempty"`
	Properties map[string]string
}

// dumpPulsar returns the fixture's topics by name, and deletes them. It omits the messages of the
// acknowledged topics.
func dumpPulsar(config pulsar.Config, acknowledged ...string) any {
	raw := must(client.NewClient(client.ClientOptions{
		URL: config.URL, Authentication: client.NewAuthenticationToken(config.Token), Logger: pulsarlog.DefaultNopLogger(),
	}))
	topics := map[string]pulsarTopic{}
	for _, fullName := range callAdmin(http.MethodGet, "") {
		topic := strings.TrimPrefix(fullName, "persistent://public/default/")
		if !strings.HasPrefix(topic, name) {
			continue
		}
		defer callAdmin(http.MethodDelete, "/"+topic+"?force=true")
		stored := pulsarTopic{Subscriptions: callAdmin(http.MethodGet, "/"+topic+"/subscriptions")}
		if !slices.Contains(acknowledged, topic) {
			stored.Messages = readMessages(raw, topic)
		}
		topics[topic] = stored
	}
	return topics
}

// callAdmin calls the admin API for the topics of the default namespace. A GET returns a list of names.
func callAdmin(method, path string) (names []string) {
	url := os.Getenv("SETTLE_PULSAR_ADMIN_URL") + "/admin/v2/persistent/public/default" + path
	request := must(http.NewRequest(method, url, nil))
	request.Header.Set("Authorization", "Bearer "+os.Getenv("SETTLE_PULSAR_TOKEN"))
	response := must(http.DefaultClient.Do(request))
	defer response.Body.Close()
	if response.StatusCode >= http.StatusMultipleChoices {
		log.Panicf("%s %s: %s", method, url, response.Status)
	}
	if method == http.MethodGet {
		check(json.NewDecoder(response.Body).Decode(&names))
	}
	return names
}

func readMessages(raw client.Client, topic string) (messages []pulsarMessage) {
	r := must(raw.CreateReader(client.ReaderOptions{Topic: topic, StartMessageID: client.EarliestMessageID()}))
	defer r.Close()
	for r.HasNext() {
		m := must(r.Next(ctx))
		messages = append(messages, pulsarMessage{Body: string(m.Payload()), Key: m.Key(), Properties: m.Properties()})
	}
	return messages
}
