// Package clientlib holds every workaround that depends on the internals of pulsar-client-go: all
// use of unsafe and reflection, and all matching of its error and log texts. Each workaround names
// the gap that it covers and when it can be deleted. If an internal is not found, the workaround does
// nothing, and [CheckBuild] or [CheckConsumer] logs a warning.
//
// The package may import the standard library, the client library, protobuf and package wire.
//
// # Upgrading the client library
//
// TestLibrary_MatchesSource fails until pinnedVersion names the new version, and reports texts that
// its source no longer has. Read the workarounds against the new source and run
// make test-all BACKEND=pulsar. Package pulsar also relies on the following behaviour:
//
//   - BackOffPolicyFunc is called when a connection or topic is lost, even if MaxReconnectToBroker
//     is 0 (consumer.go, publish_producer.go; TestSession_EndsImmediatelyOnUnload,
//     TestPublish_SurvivesConnectionCut).
//   - The multi-topic consumer does not ack chunked messages (consumer.go;
//     TestChunks_AckedWithSeveralTopics).
//   - OnNegativeAcksSend is called once nacks are sent (consumer_redeliver.go; without it, closing
//     is slower).
//   - A nack with any ID is sent to the partition that the ID names (consumer_failover.go;
//     TestFailover_WrongInactiveNoticeEndsSession).
//   - An ack that races with Close is dropped (consumer.go; TestClose_WaitsForBackgroundAcks).
//   - One oversized message fails its whole batch (publish_send.go;
//     TestPublish_OversizedMessageDoesNotFailBatch).
//   - A null value is delivered (copy_message.go; TestPublisher_EmptyMessageIsDelivered).
//   - The broker ignores the ack of an unreadable message whose ID the logger has replaced
//     (subscription_open.go; TestUnreadableMessage_StaysAndIsReported).
//   - By default an encrypted message is redelivered indefinitely (subscription_open.go;
//     TestEncryptedMessage_DoesNotBlockOthers).
//   - A client rotates through all hosts of a URL, including dead ones (broker_hosts.go;
//     TestHosts_OneAvailableHostIsEnough).
//   - Closing a client before its producers and consumers can hang (broker.go;
//     TestClose_WhileRuntimeIsRunning).
//   - Beyond 100 incomplete chunked messages the oldest is dropped, unless MaxPendingChunkedMessage
//     is negative (subscription_open.go; TestChunks_ManyIncompleteMessages).
package clientlib
