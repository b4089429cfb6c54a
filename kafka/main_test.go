package kafka

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/goleak"

	"github.com/settlemq/settle/internal/testkit/services"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// patience bounds every wait of a test.
var patience = services.Patience(30 * time.Second)

// cluster is a test's access to a Kafka service. Everything that it creates is removed when the test
// ends.
type cluster struct {
	t       testing.TB
	service services.Service
	seeds   []string
	raw     *kgo.Client // may do everything
	admin   *kadm.Client
}

func newCluster(t testing.TB) *cluster { return newClusterOn(t, services.Kafka) }

func newClusterOn(t testing.TB, service services.Service) *cluster {
	t.Helper()
	c := &cluster{t: t, service: service, seeds: services.URLs(t, service)}
	c.raw = c.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	c.admin = kadm.NewClient(c.raw)
	return c
}

// ctx returns a context that ends after patience. Cleanups may use it too.
func (c *cluster) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	c.t.Cleanup(cancel)
	return ctx
}

// client returns a plain franz-go client.
func (c *cluster) client(options ...kgo.Opt) *kgo.Client {
	c.t.Helper()
	base := []kgo.Opt{kgo.SeedBrokers(c.seeds...), kgo.MetadataMinAge(20 * time.Millisecond), kgo.DisableClientMetrics()}
	client, err := kgo.NewClient(append(base, options...)...)
	require.NoError(c.t, err)
	c.t.Cleanup(client.Close)
	return client
}

// broker returns a Broker that may do everything, unless the edits change that. It discards its log.
func (c *cluster) broker(edits ...func(*Config)) *Broker {
	c.t.Helper()
	config := Config{Brokers: c.seeds, Logger: slog.New(slog.DiscardHandler)}
	for _, edit := range edits {
		edit(&config)
	}
	b, err := New(config)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { assert.NoError(c.t, b.Close(c.ctx())) })
	return b
}

// onFakeClock runs part of a test on the fake clock, which stands still while a client waits for a
// response. OperationTimeout therefore passes only in the pauses between requests. The part must create
// its own Brokers and must not join a group, whose timeouts the server measures.
func (c *cluster) onFakeClock(t *testing.T, part func(t *testing.T, c *cluster)) {
	synctest.Test(t, func(t *testing.T) { part(t, &cluster{t: t, service: c.service, seeds: c.seeds}) })
}

// uniqueName returns a new name for a topic, group or user.
func uniqueName() string { return "t-" + strings.ToLower(rand.Text()[:12]) }

// topic creates a topic with settings such as "max.message.bytes=10000", and returns its name.
func (c *cluster) topic(partitions int, settings ...string) string {
	c.t.Helper()
	name := uniqueName()
	c.createTopic(name, partitions, settings...)
	return name
}

// createTopic creates a topic and waits until its partitions have leaders.
func (c *cluster) createTopic(name string, partitions int, settings ...string) {
	c.t.Helper()
	configs := map[string]*string{}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		configs[key] = &value
	}
	_, err := c.admin.CreateTopic(c.ctx(), int32(partitions), -1, configs, name)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _, _ = c.admin.DeleteTopics(c.ctx(), name, name+".removed") })
	c.eventually("the topic has leaders", func() bool {
		ends, err := c.admin.ListEndOffsets(c.ctx(), name)
		return err == nil && ends.Error() == nil && len(ends[name]) == partitions
	})
}

// group returns the name of a new consumer group.
func (c *cluster) group() string {
	name := uniqueName()
	c.t.Cleanup(func() { _, _ = c.admin.DeleteGroup(c.ctx(), name) })
	return name
}

// produce publishes records as another program would, each to its Partition.
func (c *cluster) produce(records ...*kgo.Record) {
	c.t.Helper()
	require.NoError(c.t, c.raw.ProduceSync(c.ctx(), records...).FirstErr())
}

// records returns all records that a topic holds now. Those of one partition are in order.
func (c *cluster) records(topic string) (all []*kgo.Record) {
	c.t.Helper()
	ctx := c.ctx()
	starts, err := c.admin.ListStartOffsets(ctx, topic)
	require.NoError(c.t, err)
	ends, err := c.admin.ListEndOffsets(ctx, topic)
	require.NoError(c.t, err)
	require.NoError(c.t, ends.Error())
	left := map[int32]int64{}
	for p, end := range ends[topic] {
		if end.Offset > starts[topic][p].Offset {
			left[p] = end.Offset
		}
	}
	reader := c.client(kgo.ConsumeTopics(topic), kgo.KeepControlRecords(), kgo.FetchMaxWait(100*time.Millisecond))
	defer reader.PurgeTopicsFromClient(topic)
	for len(left) > 0 {
		fetches := reader.PollFetches(ctx)
		require.NoError(c.t, fetches.Err())
		for _, r := range fetches.Records() {
			if r.Offset < left[r.Partition] && !r.Attrs.IsControl() {
				all = append(all, r)
			}
			if r.Offset+1 >= left[r.Partition] {
				delete(left, r.Partition)
			}
		}
	}
	return all
}

// user returns a new user without permissions, and the edit that makes a Broker log in as that user.
func (c *cluster) user() (name string, login func(*Config)) {
	name = uniqueName()
	address := services.KafkaAddr(c.t, c.service, services.KafkaSASL)
	return name, func(config *Config) {
		config.Brokers = []string{address}
		config.SASL = OAuthBearer
		config.TokenSource = func(context.Context) (string, error) { return unsignedToken(name, time.Hour), nil }
	}
}

func unsignedToken(user string, lifetime time.Duration) string {
	encode := base64.RawURLEncoding.EncodeToString
	claims := fmt.Sprintf(`{"sub":%q,"exp":%d}`, user, time.Now().Add(lifetime).Unix())
	return encode([]byte(`{"alg":"none"}`)) + "." + encode([]byte(claims)) + "."
}

// allow grants operations on a topic or group, and waits until the broker knows of them. It returns a
// function that revokes them and waits likewise.
func (c *cluster) allow(user string, kind kmsg.ACLResourceType, name string, operations ...kmsg.ACLOperation) (revoke func()) {
	c.t.Helper()
	acls := kadm.NewACLs().Allow("User:" + user).AllowHosts("*").Operations(operations...).ResourcePatternType(kadm.ACLPatternLiteral)
	if kind == kmsg.ACLResourceTypeGroup {
		acls.Groups(name)
	} else {
		acls.Topics(name)
	}
	await := func(want int) {
		c.eventually("the ACLs apply", func() bool {
			results, err := c.admin.DescribeACLs(c.ctx(), acls)
			found := 0
			for _, result := range results {
				found += len(result.Described)
			}
			return err == nil && found == want
		})
	}
	_, err := c.admin.CreateACLs(c.ctx(), acls)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _, _ = c.admin.DeleteACLs(c.ctx(), acls) })
	await(len(operations))
	return func() {
		_, err := c.admin.DeleteACLs(c.ctx(), acls)
		require.NoError(c.t, err)
		await(0)
	}
}

// eventually polls a condition on the test's goroutine.
func (c *cluster) eventually(what string, holds func() bool) {
	c.t.Helper()
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	for deadline := time.Now().Add(patience); !holds(); <-tick.C {
		require.True(c.t, time.Now().Before(deadline), "timed out waiting until %s", what)
	}
}
