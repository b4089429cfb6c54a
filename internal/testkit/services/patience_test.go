package services

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestPatience_ScalesWithLoad(t *testing.T) {
	for _, c := range []struct {
		loadavg string
		suite   bool
		want    float64
	}{
		{"", false, 1},
		{"0.50 9.00 9.00 1/200 77", false, 1},
		{"0.50 9.00 9.00 1/200 77", true, 4},
		{"6.00 1.00 1.00 7/200 77", false, 3},
		{"12.00 1.00 1.00 7/200 77", true, 6},
		{"90.00 1.00 1.00 7/200 77", true, 10},
	} {
		assert.Equal(t, c.want, loadFactor(c.loadavg, 2, c.suite), "%+v", c)
	}
}
