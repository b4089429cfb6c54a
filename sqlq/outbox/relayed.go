package outbox

import (
	"slices"
	"sync"

	"github.com/settlemq/settle/sqlq/internal/database"
)

// relayed has one outbox for each running relay of a database handle.
type relayed struct {
	mu    sync.Mutex
	boxes []*Box
}

// Relayed returns the outbox of each relay that is running on db in this process, with or without a runtime.
func Relayed(db DB) []*Box {
	r := database.StateOf[relayed](db.Database())
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.boxes)
}

// addRelayed adds b to [Relayed] until remove is called.
func (b *Box) addRelayed() (remove func()) {
	r := database.StateOf[relayed](b.db)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.boxes = append(r.boxes, b)
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		i := slices.Index(r.boxes, b)
		r.boxes = slices.Delete(r.boxes, i, i+1)
	}
}
