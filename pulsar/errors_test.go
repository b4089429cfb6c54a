package pulsar

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/settlemq/settle"
)

// Whether an error is permanent depends on the broker's error code, however deeply it is wrapped. A
// topic name that looks like an error code has no effect.
func TestClassify_FindsPermanentErrorsByCode(t *testing.T) {
	for text, want := range map[string]bool{
		"server error: TopicNotFound: Namespace not found": true,
		"TopicNotFound": true,
		"server error: AuthorizationError: Client is not authorized to Subscribe":                         true,
		"server error: TopicTerminatedError: Topic was already terminated":                                true,
		"server error: ConsumerBusy: Subscription is of different type":                                   true,
		"server error: ConsumerBusy: Exclusive consumer is already connected":                             false,
		"server error: ServiceNotReady: topic persistent://public/default/TopicNotFound is not served":    false,
		"server error: ServiceNotReady: bundle of public/default/AuthorizationError: x is not owned here": false,
		"connection error":  false,
		"request timed out": false,
	} {
		err := errors.Join(errors.New("another"), fmt.Errorf("pulsar: topic %q: no producer: %w", "audit-TopicTerminated: AuthorizationError", errors.New(text)))
		f := classify(err, permConsume)
		assert.Equal(t, want, f.kind == kindConfig && !f.temporary, text)
		assert.Equal(t, want, f.fix != "" && !f.temporary, text)
	}
	blocked := wrapBlocked(errors.Join(errors.New("producer blocked"), errors.New("server error: ProducerBlockedQuotaExceededException: Cannot create producer on topic with backlog quota exceeded")))
	assert.ErrorIs(t, blocked, settle.ErrBlocked)
	assert.NotErrorIs(t, wrapBlocked(errors.New("connection error")), settle.ErrBlocked)
}

// Every error is a configuration error, a rejection or an outage. An unknown broker code is a
// rejection, and an error that does not come from the broker is an outage.
func TestClassify_AssignsKind(t *testing.T) {
	for text, want := range map[string]diagnosis{
		"server error: AuthenticationError: Token has expired":                                   {kind: kindConfig},
		"server error: ConsumerBusy: Exclusive consumer is already connected":                    {kind: kindConfig, temporary: true},
		"server error: ConsumerBusy: Topic reached max consumers limit":                          {kind: kindConfig, temporary: true},
		"server error: ProducerBusy: Topic 'x' reached max producers limit":                      {kind: kindConfig, temporary: true},
		"server error: NotAllowedError: Exceed the maximum number of subscriptions of the topic": {kind: kindConfig, temporary: true},
		"server error: SubscriptionNotFound: Subscription x does not exist":                      {kind: kindConfig},
		"server error: ProducerBlockedQuotaExceededException: it is full":                        {kind: kindConfig, temporary: true, blocked: true},
		"server error: IncompatibleSchema: Topic does not have a schema to check":                {kind: kindConfig},
		"server error: UnsupportedVersionError: it is old":                                       {kind: kindConfig},
		"server error: NotAllowedError: Exceed maximum message size":                             {kind: kindRejected},
		"server error: NotAllowedError: for a reason of its own":                                 {kind: kindRejected},
		"server error: ErrorOfTomorrow: nobody knows it":                                         {kind: kindRejected},
		"server error: UnknownError: java.lang.NullPointerException":                             {kind: kindRejected},
		"ack response error: NotAllowedError: Cumulative acknowledge is not allowed":             {kind: kindRejected},
		"ack response error: MetadataError: no store":                                            {},
		"server error: ServiceNotReady: Topic is temporarily unavailable":                        {},
		"server error: ServiceNotReady: Topic is already fenced":                                 {},
		"server error: PersistenceError: org.apache.bookkeeper.mledger.ManagedLedgerException":   {},
		"server error: TooManyRequests: Failed due to too many pending lookup requests":          {},
		"server error: ConsumerNotFound: consumer 3":                                             {},
		"MetadataError": {}, "connection error": {}, "connection closed": {}, "request timed out": {}, "something of the library's own": {},
	} {
		f := classify(fmt.Errorf("pulsar: %w", errors.New(text)), permProduce)
		assert.Equal(t, want, diagnosis{kind: f.kind, temporary: f.temporary, blocked: f.blocked}, text)
		refusedBy := f.asRefused("t", errors.New(text))
		assert.Equal(t, f.kind != kindUnavailable, settle.IsRefused(refusedBy), text)
	}
}
