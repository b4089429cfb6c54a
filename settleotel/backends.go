package settleotel

// backend describes how the conventions apply to one value of settle.Place.Broker.
type backend struct {
	// table reports that a queue is a group in a table, so Message.To replaces only the group.
	table bool
	// consumerGroups reports that Place.Subscription is a consumer group.
	consumerGroups bool
}

// backends lists the backends that differ from a plain broker. Any other, such as RabbitMQ, Pulsar
// or a custom source, has the zero backend.
var backends = map[string]backend{
	"kafka":    {consumerGroups: true},
	"postgres": {table: true},
	"mysql":    {table: true},
	"sqlite":   {table: true},
}
