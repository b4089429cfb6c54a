// Package kafka consumes from and publishes to Apache Kafka 3.9 and later, with franz-go.
//
// Create one [Broker] per cluster, and close it when the program ends:
//
//	broker, err := kafka.New(kafka.Config{Brokers: []string{"localhost:9092"}})
//
// Package app consumes a topic in a group with retries, a dead-letter topic, a timeout and crash
// isolation:
//
//	a := app.NewWithoutDB(app.Config{})
//	a.Consume(broker.Jobs("orders", "billing"), 64, func(ctx context.Context, d *settle.Delivery) settle.Outcome {
//		if err := bill(ctx, d.Body); err != nil {
//			return settle.Retry(err)
//		}
//		return settle.Ack()
//	})
//	err = a.Run(ctx)
//
// A [Subscription] is a consumer group whose records are settled individually: each one can be
// acknowledged, retried, delayed or dead-lettered, and more workers than partitions can run. A
// [Publisher] publishes idempotently and waits for all in-sync replicas. [Broker.Jobs] returns a
// Subscription that is set up for long retries on a topic that other groups also consume.
//
// A handler gets the client library's record with d.As(&record), where record is a *kgo.Record. See
// docs/kafka.md for the permissions, the limits, and how to read consumer lag.
//
// # Rebalances and crashes
//
// Partitions that move together wait for each other's handlers. A consumer that is stopping keeps
// even its idle partitions until it has drained. A batch handler that outlasts a rebalance is
// cancelled as a whole, including its records of other partitions.
//
// A retry starts only after its count is committed, so attempt numbers never decrease. The exception
// is a retry copy, which can run before its original is committed.
//
// With MaxCrashes, the crash counts are in the ledger. Kafka cannot tell which records were running
// in a first crash. So about MaxUncommitted records of each partition's backlog get a
// Delivery.Crashes of 1. They run at full concurrency, with at most one extra commit per 64 records.
// A consumer without MaxCrashes discards the counts of its partitions.
//
// An isolated record starts after these records. Those that arrive while it runs, as in a rebalance,
// are deferred. Without RetryTopic, they can fill the ledger and pause their partition until that
// handler ends.
//
// If several hundred records of a partition wait, each handover can extend a delay by 2% or 65 ms.
//
// FromNow starts at the oldest open transaction, which can include the end of an overlapping one.
//
// # Assignors
//
// With ConsumerProtocol, [Broker.Jobs] asks for the range assignor, which applies to the whole group.
// It moves more partitions in a rebalance than the broker's default.
//
// A consumer can get only retry and redrive partitions while another client leads the group and
// assigns its partitions. With ConsumerProtocol, the same happens with several Topics, or on a broker
// without the range assignor; settle then logs a warning. Use one subscription for each topic, or
// ClassicProtocol.
//
// # Failures of one partition or topic
//
// A fetch error on one partition is logged and sent to observers, but does not fail the health check.
//
// If a permission on the retry, redrive or dead-letter topic is withdrawn, only the records that need
// that topic wait. A consumer cannot start or take over the topic's partitions without it.
//
// A truncated log discards the ledger from the point of truncation, with a warning, and later records
// start as first attempts. If that point is unknown, the partition may restart at its oldest record.
// With kgo.Rack, a replica that lags during a handover can also discard the ledger. If a ledger exceeds
// the broker's offset.metadata.max.bytes, settle warns, and a restart can repeat handled records.
//
// An unavailable partition delays only the messages that are published to it. However, all partitions
// share kgo.MaxBufferedRecords and kgo.MaxBufferedBytes, so keep those above what concurrent calls
// publish. Messages of 900 KiB or more are sent one at a time for each topic.
//
// # Checkpoints
//
// [Broker.Jobs] writes its checkpoints every 5 s, in a rebalance and at a stop. If it has to use the
// redrive topic, it writes them once a minute, and they last for that topic's retention. The last ones then
// count as backlog while the group is stopped. [Subscription.Replay] and [Subscription.Repair] update them.
//
// # Ranges of delays
//
// A retry behind a full ledger is not read until one of the waiting retries finishes. A retry topic
// therefore has separate partitions for seven ranges of delays: under 15 s, under 1 min, under 4 min,
// and so on. It needs 21, 28 or a higher multiple of seven partitions for that, and more than its
// source topic. With ConsumerProtocol, the ranges need a single source topic. After partitions are
// added, short retries can be late until the older ones have run.
//
// With more than about 2,400 waiting retries of similar delays, some can be late. Add seven partitions
// for each further 800, and restart the consumers.
//
// Without the DescribeConfigs permission, settle assumes that a topic keeps its records for seven days.
//
// # Shared retry topics
//
// If two subscriptions of one group share a retry or redrive topic, settle warns, and they take turns
// on it. A consumer that finds the other's copies finishes its own, and then unsubscribes from that
// topic for a third of SessionTimeout per instance. So copies are late, and the group rebalances
// often.
//
// A copy from a topic that no running member consumes is delivered if its subscription had a source
// topic in common with this one, or if the copy names no source topics. Otherwise it waits, with a
// warning, while the group has offsets for its topic.
//
// # Size limits
//
// If a hosted service limits the size of a request, pass that limit as kgo.BrokerMaxWriteBytes in
// ClientOptions; a larger message then fails permanently. If a topic's max.message.bytes is below
// 1 MB, pass it as kgo.ProducerBatchMaxBytes, or the records of large batches are resent individually.
//
// Some hosted services, such as Azure Event Hubs, throttle commits. Raise CommitInterval for them.
//
// In addition to MaxWaitingBytes, fetched records take 16 MiB of memory, or 512 KiB per partition if
// that is more, plus one decompressed fetch per partition.
//
// A ledger takes up to 4 KiB per commit. Beyond 32 full ledgers, each adds 4 KiB/s to a consumer's
// commits. Commits above 256 KiB are split.
//
// # Terms in the source code
//
// A partition's mark is the offset below which every record is finished, unless the ledger lists it. A
// turn is a lock that is held during I/O or a callback, such as a commit. In a rotation over
// partitions, it is the next partition. In strays.go, it is the time for which a member leaves a shared
// retry or redrive topic to another subscription.
package kafka
