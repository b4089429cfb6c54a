package hook

// Destination is embedded in a job type, so that package jobtest can ask where its jobs go.
type Destination struct{ to func() string }

// NewDestination returns the Destination that to computes.
func NewDestination(to func() string) Destination { return Destination{to} }

func (d Destination) defaultTo() string { return d.to() }

// DestinationOf returns the Message.To that the defaults of a job type set, or "".
func DestinationOf(jobType interface{ defaultTo() string }) string { return jobType.defaultTo() }
