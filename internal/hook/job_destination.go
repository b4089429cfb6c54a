package hook

// Destination is embedded in a job type, so that package jobtest can ask where its jobs go.
type Destination struct{ to func() string }

// NewDestination returns the Destination that to computes.
func NewDestination(to func() string) Destination { return Destination{to} }

func (d Destination) defaultTo() string { return d.to() }

// HasDestination is a type that embeds a Destination.
type HasDestination interface{ defaultTo() string }

// DestinationOf returns the Message.To that the defaults of a job type set, or "".
func DestinationOf(jobType HasDestination) string { return jobType.defaultTo() }
