package kafka

import (
	"context"
	"maps"
	"slices"

	"github.com/twmb/franz-go/pkg/kadm"
)

// GroupTopics returns, for each consumer group, the sorted topics on which it has offsets or members.
// Without arguments it returns every group. It includes only the groups and topics on which the client
// has the Describe permission, and joins no group. With an error, it returns the groups that it could read.
func (b *Broker) GroupTopics(ctx context.Context, groups ...string) (map[string][]string, error) {
	if err := b.usable(system); err != nil {
		return nil, err
	}
	var failed error
	if len(groups) == 0 {
		all, err := kadm.NewClient(b.client).ListGroups(ctx)
		failed = b.connectionError(system, err)
		groups = all.Groups()
	}
	found := make(map[string][]string)
	for _, group := range groups {
		topics, err := (&Subscription{Broker: b, Group: group}).groupTopics(ctx)
		if err == nil {
			found[group] = topics
		} else if failed == nil {
			failed = err
		}
	}
	return found, failed
}

func (s *Subscription) groupTopics(ctx context.Context) ([]string, error) {
	commits, err := s.fetchCommits(ctx)
	if err != nil {
		return nil, err
	}
	members, err := s.readMembers(ctx)
	topics := slices.Collect(maps.Keys(commits))
	for _, m := range members {
		topics = append(topics, m.allTopics()...)
	}
	slices.Sort(topics)
	return slices.Compact(topics), err
}
