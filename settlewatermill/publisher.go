package settlewatermill

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/settlemq/settle"
)

const defaultTimeout = 30 * time.Second

// Publisher implements Watermill's [message.Publisher] with settle publishers. Set either To or
// ForTopic. It is safe for concurrent use. Do not change or copy a Publisher after its first use.
type Publisher struct {
	// To publishes all messages, with the topic as Message.To: a routing key, a Kafka or Pulsar
	// topic, or a queue in a table.
	To settle.Publisher
	// ForTopic returns the publisher of a topic, such as a rabbit.Publisher for the exchange of that
	// name. Message.To stays empty. The first result for each topic is kept, but concurrent first
	// publishes may each call ForTopic.
	ForTopic func(topic string) settle.Publisher
	// Timeout limits each call of Publish. It defaults to 30 s.
	Timeout time.Duration

	topics sync.Map // the results of ForTopic
}

var _ message.Publisher = (*Publisher)(nil)

// Publish publishes the messages in one call of the settle publisher, and returns its error. The
// UUID becomes Message.ID and Watermill's UUID header, and the metadata becomes string headers.
//
// What is left of a delay from Watermill's package delay becomes Message.Delay. The publish fails if the
// settle publisher cannot delay the message.
//
// Publish uses the values of the first message's context, such as its trace. It ignores that
// context's cancellation, because Watermill's Timeout middleware cancels it before a handler's
// output or a poison message is published.
func (p *Publisher) Publish(topic string, messages ...*message.Message) error {
	if p.Timeout < 0 {
		return configError("Timeout", fmt.Sprintf("%v is negative", p.Timeout), "use zero for 30 s, or a positive value")
	}
	publisher, to, err := p.route(topic)
	if err != nil || len(messages) == 0 {
		return err
	}
	out := make([]settle.Message, len(messages))
	for i, msg := range messages {
		if msg == nil {
			return settle.Permanent(fmt.Errorf("settlewatermill: message %d for topic %q is nil; create it with message.NewMessage", i, topic))
		}
		if out[i], err = toSettle(msg, to); err != nil {
			return settle.Permanent(fmt.Errorf("settlewatermill: message %d for topic %q: %w; set the delay with delay.Message", i, topic, err))
		}
	}
	ctx := context.WithoutCancel(messages[0].Context())
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(p.Timeout, defaultTimeout))
	defer cancel()
	return publisher.Publish(ctx, out...)
}

// Close does nothing, because Publish buffers no messages. Close the broker or database instead.
func (p *Publisher) Close() error { return nil }

// route returns the publisher and the Message.To for a topic.
func (p *Publisher) route(topic string) (settle.Publisher, string, error) {
	switch {
	case p.To == nil && p.ForTopic == nil:
		return nil, "", configError("To", "is nil", "set To or ForTopic")
	case p.To != nil && p.ForTopic != nil:
		return nil, "", configError("ForTopic", "cannot be combined with To", "set only one of them")
	case p.To != nil:
		return p.To, topic, nil
	}
	kept, ok := p.topics.Load(topic)
	if !ok {
		publisher := p.ForTopic(topic)
		if publisher == nil {
			return nil, "", configError("ForTopic", fmt.Sprintf("returned nil for topic %q", topic), "return a publisher for every topic")
		}
		kept, _ = p.topics.LoadOrStore(topic, publisher)
	}
	return kept.(settle.Publisher), "", nil
}

func configError(setting, reason, fix string) error {
	return &settle.ConfigError{Source: "settlewatermill: publisher", Setting: setting, Reason: reason, Fix: fix}
}
