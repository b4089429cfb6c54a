package settle

import "github.com/settlemq/settle/internal/services"

// sized returns the size of a test: short in make test, long in make test-all.
func sized[T any](short, long T) T {
	if services.All() {
		return long
	}
	return short
}
