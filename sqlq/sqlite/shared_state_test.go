package sqlite

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
)

// The first connections to a new file race to switch it to WAL mode. Those that lose retry.
func TestNewFile_AllowsConcurrentFirstConnections(t *testing.T) {
	t.Parallel()
	for i := 0; i < 100 && !t.Failed(); i++ {
		db := openFile(t, Options{})
		var all sync.WaitGroup
		for range 4 {
			all.Go(func() {
				_, err := db.db.Shared(t.Context())
				assert.NoError(t, err)
			})
		}
		all.Wait()
		assert.NoError(t, db.Close())
	}
}
