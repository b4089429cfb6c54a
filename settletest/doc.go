// Package settletest is the contract test suite for implementations of [settle.Source], and the guide
// to writing one. To unit test a service that uses settle, see package settlemem instead.
//
// A backend implements [settle.Source] and [settle.Consumer], whose documentation is the contract. The
// sections below explain the parts that most brokers do not provide by themselves. Package settlemem is
// the smallest complete backend, so start from it.
//
// # Running the suite
//
// Describe the backend with a [Fixture] and call [Run]. Each [Rule] runs as a subtest on a new
// queue:
//
//	func TestContract(t *testing.T) {
//		settletest.Run(t, settletest.Fixture{
//			New: func(t testing.TB, spec settletest.Spec) *settletest.Queue {
//				q := createQueue(t, spec) // with the lease spec.Lease, unless that is zero
//				return &settletest.Queue{Source: q, Publish: q.Publish, DeadLetter: q.DeadLetter}
//			},
//			Lease: time.Second,
//			Gaps: map[settletest.Rule]string{
//				settletest.RuleSever: "the broker cannot drop a connection on request",
//			},
//		})
//	}
//
// A failure states the broken rule and the events that the suite observed. A rule that needs an
// optional field of [Queue] fails until the field is set or the rule is listed in Fixture.Gaps. A
// source that promises order across consumers should also set Fixture.Ordered, and a backend with a
// publisher should set Queue.Publisher.
//
// # Lease renewal
//
// Some brokers redeliver a message when its lease ends, such as the visibility timeout of SQS or the
// ack wait of NATS JetStream. The runtime does not renew leases, so the source must:
//
//   - Renew every delivery from Receive until its settlement is final. This includes deliveries that
//     wait for a worker, for a retry delay, or for the retry of a rejected verdict.
//   - Renew from a separate goroutine, at about half of the lease. Receive is not called while the
//     prefetch is full.
//   - Continue after Stop, because handlers keep running during a drain or a pause. End in Close.
//   - If a lease is lost anyway, pass [settle.NoticeLeaseLost] and the delivery to Registration.Notify,
//     which cancels the handler's context. Settle then fails with [settle.ErrLeaseLost].
//
// [RuleLease] runs handlers for three leases. Set Fixture.Lease and apply Spec.Lease in Fixture.New,
// because the rule cannot test a lease that is longer than it assumes. Also set Queue.Second: many
// brokers reveal an expired lease only to a competing consumer. A busy machine can miss a renewal, so
// the rule fails only after four tries, each with twice the Spec.Lease of the one before.
//
// # Releases that spend no attempt
//
// Every shutdown and pause returns the prefetched messages with [settle.ActionRelease]. If a release
// spent an attempt, a few deploys would dead-letter messages that no handler has seen. The same holds
// for messages that the source has fetched and Receive has not returned.
//
// A broker's delivery count usually includes releases, so it cannot be Delivery.Attempt as it is. There
// are three options:
//
//   - If the count is writable, as in a table, subtract one in the release.
//   - Otherwise, release by publishing a copy with the number of spent attempts in a header, and then
//     remove the original. The attempt is that number plus the broker's count for the copy. The copy
//     loses the position of the original.
//   - If neither is possible, document that releases count, and list [RuleReleaseFree] in Fixture.Gaps.
//
// [RuleReleaseFree] and [RuleRestarts] test this.
//
// # Copies of a message
//
// A dead letter is a copy of the message, and on many brokers so is a retry. Remove the original only
// after the broker has confirmed the copy, or do both in one transaction. A crash between the two steps
// then leaves a duplicate instead of losing the message. If the broker rejects the copy, leave the
// original unsettled and return a [*settle.RefusedError].
//
// Do the same, with [settle.ErrNoDeadLetter], for a dead letter that has no destination. Drop it only with
// Registration.NoDeadLetter. [RuleDeadLetterNowhere] and [RuleCapNowhere] test this. A source that may create
// a dead-letter queue at first use also implements [settle.FallbackDeadLetterSource].
//
// [RuleRefusedDeadLetter] and [RuleRefusedRetry] end the session after a rejected copy, and then look
// for the message. They need Queue.Refuse, and use Queue.Sever to imitate a crash. No other rule checks
// the order of the two steps.
//
// # IDs that survive a redrive
//
// Handlers deduplicate by Delivery.ID, so it must be the same in every delivery of a message: after a
// retry, a release, and a redrive from the dead-letter queue. Most brokers assign a new ID to each
// copy, and a new receipt to each delivery.
//
// Store Message.ID in a property of the message, and carry it into every copy. If a message has no ID,
// either leave Delivery.ID empty, or use the broker's ID and write it into the first copy. Keep the
// receipt in Delivery.Native. A redrive also keeps the key and the published headers, removes the
// dead-letter headers such as [settle.HeaderDeadCause], and resets the attempt to 1.
//
// [RuleRetry] and [RuleDeadRedrive] test this. To support redrives, see package deadletter.
//
// # Lost sessions
//
// If the connection fails during Settle, the source cannot know whether the broker applied the verdict.
// It reports [settle.ErrSessionLost], and the suite accepts both results: the message is gone, or it is
// redelivered. A delivery that Queue.Sever took away before Settle was called must be redelivered.
//
// # Crash counts
//
// Options.MaxCrashes dead-letters a message that keeps killing its process. A source supports it by
// setting StoreCrashes in [settle.Traits], whose documentation has the rules. Keep the count on the
// server. If it is lost with the process, the message never reaches the limit, and crashes the service
// at every start.
//
// [RuleCrashes] opens the source with Registration.MaxCrashes, imitates crashes with Queue.Sever, and
// reads the count through Queue.Second as well. The rule is skipped if the source rejects MaxCrashes or
// has no StoreCrashes, if Sever is nil, or if dead letters or releases are gaps. It is also skipped if
// Sever ends only a lease, and the source counts an attempt instead of a crash: Sever may have cleared
// the lease, which no crash does. Set Fixture.CountsCrashes to make each of these a failure.
//
// # Publishers
//
// A [settle.Publisher] must apply Message.Delay and Message.Unique, or reject the message with an error
// that is marked by [settle.Permanent]. It may support some settings of [settle.Unique] and reject
// others. A publisher that ignored them would run jobs early or twice, and report no error.
//
// [RulePublisher] tests Queue.Publisher. A message with a short delay must arrive, and one with a delay
// of ten minutes must stay in the queue. The rule does not measure the precision of a delay. It also
// publishes duplicates with a plain key, and with Unique.For, Tell, each Scope and Replace.
//
// # Use with the app
//
// The app's Consume takes any source. Its other calls need more methods on the same type:
//
//   - A job type's Enqueue needs [settle.Publisher].
//   - Prepare also needs Prepare(context.Context, settle.Options) error, which creates whatever keeps a
//     message before any consumer has run. The app calls it again after an error, unless that is a
//     [*settle.ConfigError] without Transient.
//   - Schedule needs schedule.Target. A broker's PublishIn ignores the transaction and publishes
//     directly, and its Wake does nothing. A run can then be published twice.
package settletest
