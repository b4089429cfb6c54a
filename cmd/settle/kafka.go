package main

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/deadletter"
	"github.com/settlemq/settle/internal/backend"
	"github.com/settlemq/settle/kafka"
	"github.com/settlemq/settle/sqlq/control"
)

// kafkaServer implements server for a Kafka cluster. Only depth and partitions need a consumer group.
type kafkaServer struct {
	*kafka.Broker
	group string
}

// openKafka takes kafka[+ssl]://[user:password@]host:port[,host:port][?sasl=NAME&ca=FILE&cert=FILE&key=FILE].
// Its errors quote no part of the URL, because an unescaped password may end up in any of them.
func openKafka(address string, with target, logger *slog.Logger) (server, error) {
	scheme, rest, _ := strings.Cut(address, "://")
	config := kafka.Config{Logger: logger}
	at := strings.LastIndexByte(rest, '@')
	login := rest[:max(at, 0)]
	hosts, parameters, _ := strings.Cut(rest[at+1:], "?")
	user, password, _ := strings.Cut(login, ":")
	user, userErr := url.PathUnescape(user)
	password, passwordErr := url.PathUnescape(password)
	query, queryErr := url.ParseQuery(parameters)
	if cmp.Or(userErr, passwordErr, queryErr) != nil || strings.ContainsAny(login, "/?#") {
		return nil, usageErrorf("kafka: invalid URL; write kafka://user:password@host:9092?sasl=SCRAM-SHA-512 and percent-encode special characters, such as @ / ? # %% in the password")
	}
	secure := scheme == "kafka+ssl"
	for name := range query {
		if name != "sasl" && (!secure || !slices.Contains([]string{"ca", "cert", "key"}, name)) {
			return nil, usageErrorf("kafka: the URL has an unknown parameter; it takes sasl, and with kafka+ssl:// also ca, cert and key")
		}
	}
	config.Brokers = strings.Split(strings.TrimSuffix(hosts, "/"), ",")
	config.Username = user
	config.Password = password
	switch config.SASL = kafka.Mechanism(strings.ToUpper(query.Get("sasl"))); {
	case config.SASL == "" && (login != "" || with.token != os.Getenv("SETTLE_TOKEN")):
		return nil, usageErrorf("kafka: credentials need a mechanism; add ?sasl=PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER to the URL")
	case config.SASL != kafka.OAuthBearer && with.token != os.Getenv("SETTLE_TOKEN"):
		return nil, usageErrorf("kafka: -token needs ?sasl=OAUTHBEARER; other mechanisms take the URL's user and password")
	case config.SASL == kafka.OAuthBearer && with.token == "":
		return nil, usageErrorf("kafka: OAUTHBEARER needs a token; set SETTLE_TOKEN or -token")
	case config.SASL == kafka.OAuthBearer:
		config.TokenSource = func(context.Context) (string, error) { return with.token, nil }
	}
	var err error
	if secure {
		if config.TLS, err = kafkaTLS(query); err != nil {
			return nil, err
		}
	}
	broker, err := kafka.New(config)
	if err != nil {
		return nil, err
	}
	return &kafkaServer{broker, with.subscription}, nil
}

// kafkaTLS loads the PEM files that a URL names.
func kafkaTLS(query url.Values) (*tls.Config, error) {
	config := new(tls.Config)
	if query.Has("ca") {
		config.RootCAs = x509.NewCertPool()
		if pem, _ := os.ReadFile(query.Get("ca")); !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, usageErrorf("kafka: cannot read a certificate from the URL's ca parameter; set it to the path of a PEM file")
		}
	}
	if query.Has("cert") || query.Has("key") {
		certificate, err := tls.LoadX509KeyPair(query.Get("cert"), cmp.Or(query.Get("key"), query.Get("cert")))
		if err != nil {
			return nil, usageErrorf("kafka: cannot load the client certificate; set the URL's cert and key parameters to matching, unencrypted PEM files")
		}
		config.Certificates = []tls.Certificate{certificate}
	}
	return config, nil
}

func (k *kafkaServer) dead(_ context.Context, dlq, _ string) (deadletter.Queue, error) {
	return k.DeadLetters(dlq), nil
}

func (k *kafkaServer) recordsOrigin(string) bool { return true }

// messages returns all records of a topic, also those that a group has finished.
func (k *kafkaServer) messages(_ context.Context, topic string) (deadletter.Queue, error) {
	return k.DeadLetters(topic), nil
}

func (k *kafkaServer) depth(ctx context.Context, topic, dead string) (settle.Depth, error) {
	if k.group == "" {
		return settle.Depth{}, usageErrorf("kafka: topic %q: each consumer group has its own backlog; add -subscription GROUP", topic)
	}
	return (&kafka.Subscription{Broker: k.Broker, Topic: topic, Group: k.group}).Depth(ctx, dead)
}

func (k *kafkaServer) publisher(ctx context.Context, topic string) (settle.Publisher, error) {
	p := &kafka.Publisher{Broker: k.Broker, Topic: topic}
	return p, p.Check(ctx)
}

func (k *kafkaServer) close() { _ = k.Close(context.Background()) }

func (k *kafkaServer) placeOf(name string) (settle.Place, bool) {
	topics, group, _ := strings.Cut(name, "/") // only a group may contain a slash
	p := settle.Place{Broker: kindKafka, Queue: topics, Subscription: cmp.Or(group, k.group)}
	return p, p.Subscription != ""
}

func (k *kafkaServer) source(p settle.Place) settle.DepthSource {
	return kafkaGroup{&kafka.Subscription{Broker: k.Broker, Topics: topicsOf(p), Group: p.Subscription, ControlName: p.Control}}
}

// kafkaGroup is a service's subscription, whose other settings the command does not know.
type kafkaGroup struct{ *kafka.Subscription }

// DeadLetters returns a queue that redrives to the RedriveTopic that each dead letter names. The
// subscription's own queue would assume that the setting was removed.
func (g kafkaGroup) DeadLetters(name string) deadletter.Queue { return g.Broker.DeadLetters(name) }

// furtherQueues implements [brokerServer]. It returns the other topics of the known groups, such as
// retry topics. If no queue is known, it returns the topics of -subscription, or else of all groups.
func (k *kafkaServer) furtherQueues(ctx context.Context, known []control.Source) (further []settle.Place, err error) {
	covered := make(map[string][]string)
	for _, s := range known {
		covered[s.Place.Subscription] = append(covered[s.Place.Subscription], topicsOf(s.Place)...)
	}
	if len(known) == 0 && k.group != "" {
		covered[k.group] = nil
	}
	groups, err := k.GroupTopics(ctx, slices.Sorted(maps.Keys(covered))...)
	if err == nil && len(known) == 0 && k.group != "" && len(groups[k.group]) == 0 {
		return nil, backend.UnknownGroup(fmt.Sprintf("kafka: group %q", k.group))
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		for _, topic := range groups[group] {
			if !slices.Contains(covered[group], topic) {
				further = append(further, settle.Place{Broker: kindKafka, Queue: topic, Subscription: group})
			}
		}
	}
	return further, err
}

// warnUnknownGroup warns if srv is Kafka, and the backlog of a topic is only that of a new group.
func (s *shell) warnUnknownGroup(ctx context.Context, srv server, topic string) {
	k, isKafka := srv.(*kafkaServer)
	if !isKafka {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	source := k.source(settle.Place{Queue: topic, Subscription: k.group})
	if _, details, _ := backend.ReadDepth(ctx, source, ""); details.UnknownGroup { // the caller's read reports errors
		s.note("warning: %v", backend.UnknownGroup(source.Name()))
	}
}

// isUnknownGroup reports whether b is Kafka and does not know the group of p. Kafka reports a backlog
// for any group, so the table queue jobs/emails would otherwise pass for a group on the topic jobs.
func isUnknownGroup(ctx context.Context, b brokerServer, p settle.Place) bool {
	k, isKafka := b.(*kafkaServer)
	if !isKafka || p.Subscription == k.group {
		return false
	}
	groups, _ := k.GroupTopics(ctx, p.Subscription) // furtherQueues reports an outage
	return len(groups[p.Subscription]) == 0
}
