package schema

import "github.com/settlemq/settle/sqlq/internal/driver"

// WantedKey is the unique key of a message that is about to be published. It is zero for a message without one.
type WantedKey struct {
	StoredKey
	// LocksHolder reports that the publish locks the row that has the key, so that it also waits for a committed row.
	LocksHolder bool
}

// KeyProber is a dialect that finds the keys for which a publish would wait, in one round trip.
type KeyProber interface {
	// ProbeKeys returns steps that call locked with the index of each such key. They run in a transaction whose lock
	// waits are limited, and leave neither a change nor a lock. The layout must support holds.
	ProbeKeys(l *Layout, keys []WantedKey, locked func(index int)) ([]driver.Step, error)
}
