package main

import (
	"strings"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type kafkaTopic struct {
	Settings []string      `json:",omitempty"`
	Records  []kafkaRecord `json:",omitempty"`
	Commit   *kafkaCommit  `json:",omitempty"`
}

type kafkaRecord struct {
	Key, Value string
	Headers    map[string]string
	Partition  int32 `json:",omitempty"`
}

type kafkaCommit struct {
	Offset   int64
	Metadata string
}

// dumpKafka returns the fixture's topics by name, and deletes them and the group. Each topic must have
// one partition.
func dumpKafka(address, group string) any {
	admin := kadm.NewClient(must(kgo.NewClient(kgo.SeedBrokers(address))))
	defer admin.DeleteGroup(ctx, group)

	commits := must(admin.FetchOffsets(ctx, group))
	topics := map[string]kafkaTopic{}
	for _, topic := range must(admin.ListTopics(ctx)).Names() {
		if !strings.HasPrefix(topic, name) {
			continue
		}
		defer admin.DeleteTopic(ctx, topic)
		end := must(admin.ListEndOffsets(ctx, topic))[topic][0].Offset
		stored := kafkaTopic{Settings: topicSettings(admin, topic), Records: readRecords(address, topic, int(end))}
		if commit, ok := commits.Lookup(topic, 0); ok {
			stored.Commit = &kafkaCommit{commit.At, commit.Metadata}
		}
		topics[topic] = stored
	}
	return topics
}

// topicSettings returns the settings with which a topic was created.
func topicSettings(admin *kadm.Client, topic string) (settings []string) {
	for _, c := range must(admin.DescribeTopicConfigs(ctx, topic))[0].Configs {
		if c.Source == kmsg.ConfigSourceDynamicTopicConfig {
			settings = append(settings, c.Key+"="+c.MaybeValue())
		}
	}
	return settings
}

func readRecords(address, topic string, n int) (records []kafkaRecord) {
	client := must(kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumeTopics(topic)))
	defer client.Close()
	for len(records) < n {
		fetched := client.PollFetches(ctx)
		check(fetched.Err())
		for _, r := range fetched.Records() {
			headers := map[string]string{}
			for _, h := range r.Headers {
				headers[h.Key] = string(h.Value)
			}
			records = append(records, kafkaRecord{string(r.Key), string(r.Value), headers, r.Partition})
		}
	}
	return records
}
