package pick

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestRotation_BoundsItsRows(t *testing.T) {
	r := newRotation(Segment{}, "", time.Time{})
	added := 0
	for added <= maxRotating && r.add("import", value{}, Position{Due: int64(added)}) {
		added++
	}
	assert.Equal(t, maxRotating, added)

	full := r.tenants["import"]
	r.drop(full, full.groups[0], 1)
	assert.True(t, r.add("quiet", value{}, Position{Due: maxRotating}), "a claimed row frees its capacity")
}
