package pulsar

import (
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	client "github.com/apache/pulsar-client-go/pulsar"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/internal/testkit/services"
)

// orderTwo is orderOne with an added field. invoice is incompatible with both.
const (
	orderOne = `{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"Name","type":"string"}]}`
	orderTwo = `{"type":"record","name":"Order","namespace":"shop","fields":[{"name":"Name","type":"string"},{"name":"Count","type":"int","default":0}]}`
	invoice  = `{"type":"record","name":"Invoice","namespace":"shop","fields":[{"name":"Total","type":"double"}]}`
)

type order struct {
	Name  string
	Count int `avro:"Count"`
}

// schemaKind builds a schema from a definition.
type schemaKind func(definition string) client.Schema

var schemaKinds = map[string]schemaKind{
	"AVRO": func(d string) client.Schema { return client.NewAvroSchema(d, nil) },
	"JSON": func(d string) client.Schema { return client.NewJSONSchema(d, map[string]string{"of": "tests"}) },
}

// namespace creates a namespace that is deleted when the test ends. With enforced, a topic that has
// a schema rejects producers without one. updates allows automatic schema updates.
func (v *server) namespace(enforced, updates bool) string {
	v.t.Helper()
	name := "public/" + newName()
	v.do(http.MethodPut, "namespaces/"+name, map[string]any{})
	v.t.Cleanup(func() {
		answer, _ := v.call(http.MethodGet, "namespaces/"+name+"/topics", nil)
		var topics []string
		_ = json.Unmarshal(answer, &topics)
		for _, topic := range topics {
			v.remove(topic, 0)
		}
		_, _ = v.call(http.MethodDelete, "namespaces/"+name, nil) // best effort: it may still be in use, and the name is never reused
	})
	v.do(http.MethodPost, "namespaces/"+name+"/schemaValidationEnforced", enforced)
	v.do(http.MethodPost, "namespaces/"+name+"/isAllowAutoUpdateSchema", updates)
	// The broker can reject a namespace's first topic while it initializes the topic policies.
	await(v.t, "the namespace accepts no topic", func() bool {
		first := persistent + name + "/" + newName()
		defer v.remove(first, 0)
		_, err := v.call(http.MethodPut, path(first), nil)
		return err == nil
	})
	return name
}

// publishOrders publishes an order for each name, using the client library directly.
func (v *server) publishOrders(topic string, schema client.Schema, names ...string) {
	v.t.Helper()
	producer, err := v.raw.CreateProducer(client.ProducerOptions{Topic: topic, Schema: schema, SendTimeout: -1})
	require.NoError(v.t, err)
	defer producer.Close()
	for _, name := range names {
		// The client library sets the schema version only on batched messages.
		_, err := producer.Send(testContext(v.t), &client.ProducerMessage{Value: order{Name: name, Count: 7}})
		require.NoError(v.t, err)
	}
}

// Each dead letter has the schema version of its original, with and without enforcement. A consumer
// with that schema can subscribe before the first dead letter is written.
func TestDeadLetters_KeepSchemaVersion(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for kind, schemaOf := range schemaKinds {
		for _, enforced := range []bool{false, true} {
			t.Run(kind+map[bool]string{true: ", enforced"}[enforced], func(t *testing.T) {
				t.Parallel()
				v := serverOf(t, services.Pulsar)
				space := v.namespace(enforced, true)
				topic := space + "/orders"
				dead := space + "/dead"
				v.do(http.MethodPut, path(topic), nil)
				v.publishOrders(topic, schemaOf(orderOne), "bad-1", "bad-2")
				v.publishOrders(topic, schemaOf(orderTwo), "bad-3", "good-1", "good-2")

				hold := make(chan struct{})
				j := newJournal()
				r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
					if strings.Contains(string(d.Body), "bad") {
						<-hold
						return settle.DeadLetter(errFault)
					}
					return settle.Ack()
				}, settle.Options{Workers: 8, MaxAttempts: 2, DeadLetter: dead})
				reader, err := v.raw.Subscribe(client.ConsumerOptions{
					Topic: dead, SubscriptionName: "reader", Type: client.Shared, Schema: schemaOf(orderTwo), SubscriptionInitialPosition: client.SubscriptionPositionEarliest,
				})
				require.NoError(t, err, "subscribing must work before the first dead letter")
				defer reader.Close()
				close(hold)
				versions := make(map[string][]byte)
				for range 3 {
					m, err := reader.Receive(testContext(t))
					require.NoError(t, err)
					var o order
					require.NoError(t, m.GetSchemaValue(&o))
					versions[o.Name] = m.SchemaVersion()
				}
				require.Len(t, versions, 3)
				assert.NotEmpty(t, versions["bad-1"])
				assert.Equal(t, versions["bad-1"], versions["bad-2"])
				assert.NotEqual(t, versions["bad-1"], versions["bad-3"], "each dead letter keeps its own version")
				await(t, "the other messages were not acknowledged", func() bool { return len(j.acks()) == 2 })
				r.stop()
			})
		}
	}
}

// acks returns the bodies of the acknowledged messages.
func (j *journal) acks() (all []string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for body := range j.acked {
		all = append(all, body)
	}
	return all
}

// A counted copy has the schema version of its original, with enforcement and without.
func TestCountedCopies_KeepSchemaVersion(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, enforced := range []bool{false, true} {
		t.Run(map[bool]string{true: "enforced", false: "not enforced"}[enforced], func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.namespace(enforced, true) + "/orders"
			v.do(http.MethodPut, path(topic), nil)
			v.do(http.MethodPost, strings.Replace("schemas/"+topic+"/schema", "persistent/", "", 1), map[string]any{"type": "AVRO", "schema": orderOne, "properties": map[string]string{}})
			v.publishOrders(topic, client.NewAvroSchema(orderOne, nil), "one")
			var versions [][]byte
			j := newJournal()
			r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName, CountedCopies: true}, func(_ context.Context, d *settle.Delivery) settle.Outcome {
				var native client.Message
				d.As(&native)
				versions = append(versions, slices.Clone(native.SchemaVersion()))
				if d.Attempt < 3 {
					return settle.Retry(errFault)
				}
				return settle.Ack()
			}, settle.Options{Workers: 1})
			await(t, "the message was not handled", func() bool { return len(j.acks()) == 1 })
			r.stop()
			require.Len(t, versions, 3)
			assert.NotEmpty(t, versions[0])
			assert.Equal(t, versions[0], versions[1])
			assert.Equal(t, versions[0], versions[2])
			v.awaitEmptyBacklog(topic)
		})
	}
}

// The dead-letter topic has an incompatible schema. With enforcement, the start fails with a
// ConfigError. Without it, the source warns and writes dead letters without a schema.
func TestDeadLetterTopic_IncompatibleSchema(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for _, enforced := range []bool{false, true} {
		t.Run(map[bool]string{true: "enforced", false: "not enforced"}[enforced], func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, subscriptionName)
			dead := v.namespace(enforced, true) + "/dead"
			v.do(http.MethodPut, path(dead), nil)
			v.publishOrders(topic, client.NewAvroSchema(orderOne, nil), "bad")
			producer, err := v.raw.CreateProducer(client.ProducerOptions{Topic: dead, Schema: client.NewAvroSchema(invoice, nil), SendTimeout: -1})
			require.NoError(t, err)
			producer.Close()
			s := &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName}
			options := settle.Options{MaxAttempts: 2, DeadLetter: dead}
			if enforced {
				config := requireConfigError(t, s, options)
				assert.Equal(t, "DeadLetter", config.Setting)
				assert.Contains(t, config.Error(), "schemaValidationEnforced")
				return
			}
			j := newJournal()
			r := run(t, j, s, func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }, options)
			require.Positive(t, j.noticeCount(settle.NoticeWeakened), "the warning is sent at startup")
			var letters []client.Message
			await(t, "the dead letter does not arrive", func() bool {
				letters, err = v.readAll(dead)
				return err == nil && len(letters) == 1
			})
			assert.Empty(t, letters[0].SchemaVersion())
			r.stop()
			v.awaitEmptyBacklog(topic)
		})
	}
}

// On a topic that enforces its schema, a publisher without Schema gets an error that names the
// setting. With Schema, its messages carry the schema version.
func TestPublisher_EnforcedSchema(t *testing.T) {
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.namespace(true, true) + "/orders"
	v.do(http.MethodPut, path(topic), nil)
	schema := client.NewAvroSchema(orderOne, nil)
	v.publishOrders(topic, schema, "first")
	b := v.broker()
	body, err := schema.Encode(order{Name: "second"})
	require.NoError(t, err)
	err = (&Publisher{Broker: b, Topic: topic}).Publish(testContext(t), settle.Message{Body: body})
	require.True(t, settle.IsPermanent(err) && settle.IsRefused(err), err)
	require.ErrorContains(t, err, "Schema")
	require.NoError(t, (&Publisher{Broker: b, Topic: topic, Schema: schema}).Publish(testContext(t), settle.Message{Body: body}))
	all, err := v.readAll(topic)
	require.NoError(t, err)
	require.Len(t, all, 2)
	assert.NotEmpty(t, all[0].SchemaVersion())
	assert.Equal(t, all[0].SchemaVersion(), all[1].SchemaVersion())
}

// noticesOf returns the notices of a kind.
func (j *journal) noticesOf(kind settle.NoticeKind) (all []settle.Notice) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, n := range j.notices {
		if n.Kind == kind {
			all = append(all, n)
		}
	}
	return all
}

// On a slow connection, looking up a key flag or a schema takes longer than one settlement waits.
// The dead letters are still written.
func TestCopies_WrittenOverSlowConnection(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	dead := v.topic(0, subscriptionName)
	b, line := v.proxied()
	r := run(t, newJournal(), &Subscription{Broker: b, Topic: topic, SubscriptionName: subscriptionName},
		func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }, settle.Options{MaxAttempts: 2, DeadLetter: dead})
	line.Delay(200 * time.Millisecond)
	v.publishKey(topic, "order123", false) // valid base64, so the key flag is looked up
	v.publishOrders(topic, client.NewAvroSchema(orderOne, nil), "with a schema")
	await(t, "the dead letters do not arrive", func() bool {
		letters, err := v.readAll(dead)
		return err == nil && len(letters) == 2
	})
	r.stop()
	v.awaitEmptyBacklog(topic)
}

// Deleting the dead-letter topic deletes its schemas. The next dead letter on the recreated topic
// can still be decoded.
func TestDeadLetterTopic_SchemaSurvivesRecreation(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	space := v.namespace(false, true)
	topic := space + "/orders"
	dead := space + "/dead"
	v.do(http.MethodPut, path(topic), nil)
	schema := client.NewAvroSchema(orderOne, nil)
	v.publishOrders(topic, schema, "first")
	j := newJournal()
	r := run(t, j, &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName},
		func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }, settle.Options{MaxAttempts: 2, DeadLetter: dead})
	letters := func() int {
		all, err := v.readAll(dead)
		require.NoError(t, err)
		return len(all)
	}
	await(t, "the message was not dead-lettered", func() bool { return letters() == 1 })
	v.do(http.MethodDelete, path(dead)+"?force=true", nil)
	v.publishOrders(topic, schema, "second")
	reader, err := v.raw.Subscribe(client.ConsumerOptions{
		Topic: dead, SubscriptionName: subscriptionName, Type: client.Shared, Schema: schema, SubscriptionInitialPosition: client.SubscriptionPositionEarliest,
	})
	require.NoError(t, err)
	defer reader.Close()
	m, err := reader.Receive(testContext(t))
	require.NoError(t, err)
	var o order
	require.NoError(t, m.GetSchemaValue(&o))
	assert.Equal(t, "second", o.Name)
	r.stop()
}

// The broker treats definitions that differ only in formatting as one schema version.
func TestDeadLetters_UseEquivalentSchemaVersion(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	for name, partitions := range map[string]int{"non-partitioned": 0, "partitioned": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			v := serverOf(t, services.Pulsar)
			topic := v.topic(0, subscriptionName)
			dead := v.topic(partitions, "")
			for _, definition := range []string{orderTwo, strings.ReplaceAll(orderOne, ",", " , ")} {
				v.do(http.MethodPost, "schemas/public/default/"+dead+"/schema", map[string]any{"type": "AVRO", "schema": definition, "properties": map[string]string{}})
			}
			reader, err := v.raw.Subscribe(client.ConsumerOptions{Topic: dead, SubscriptionName: "reader", Type: client.Shared})
			require.NoError(t, err)
			defer reader.Close()
			v.publishOrders(topic, client.NewAvroSchema(orderOne, nil), "bad")
			r := run(t, newJournal(), &Subscription{Broker: v.broker(), Topic: topic, SubscriptionName: subscriptionName},
				func(context.Context, *settle.Delivery) settle.Outcome { return settle.DeadLetter(errFault) }, settle.Options{MaxAttempts: 2, DeadLetter: dead})
			m, err := reader.Receive(testContext(t))
			require.NoError(t, err)
			assert.Equal(t, []byte{0, 0, 0, 0, 0, 0, 0, 1}, m.SchemaVersion())
			r.stop()
		})
	}
}

// The broker stores no version for the bytes schema, so messages must not carry an empty one.
func TestPublisher_BytesSchemaHasNoVersion(t *testing.T) {
	services.Extended(t)
	t.Parallel()
	v := serverOf(t, services.Pulsar)
	topic := v.topic(0, subscriptionName)
	p := &Publisher{Broker: v.broker(), Topic: topic, Schema: client.NewBytesSchema(nil)}
	require.NoError(t, p.Publish(testContext(t), settle.Message{Body: []byte("raw")}))
	all, err := v.readAll(topic)
	require.NoError(t, err)
	require.Len(t, all, 1)
	assert.Nil(t, all[0].SchemaVersion())
}
