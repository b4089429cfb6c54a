//go:build !basic

package orms

import (
	"testing"
	"time"

	entsql "entgo.io/ent/dialect/sql"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/gorm"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

func delivered[T any](t *testing.T, args T) T {
	t.Helper()
	typ := job.Define[T]("model")
	got, err := typ.Decode(jobtest.Delivery(t, typ, args))
	require.NoError(t, err)
	return got
}

func TestGORMModel_IsAValidJobArgument(t *testing.T) {
	type customer struct {
		gorm.Model
		Invoices []Invoice
	}
	at := time.Unix(1e9, 0).UTC()
	ann := customer{gorm.Model{ID: 7, CreatedAt: at, DeletedAt: gorm.DeletedAt{Time: at, Valid: true}}, []Invoice{{Customer: "ann"}}}
	assert.Equal(t, ann, delivered(t, ann))
}

// These types have the fields that ent generates for a model with an edge.
type (
	config  struct{ driver *entsql.Driver }
	entUser struct {
		config       `json:"-"`
		ID           int          `json:"id,omitempty"`
		Edges        entUserEdges `json:"edges"`
		userFriends  *int
		selectValues entsql.SelectValues
	}
	entUserEdges struct {
		Friends     []*entUser `json:"friends,omitempty"`
		loadedTypes [1]bool
	}
)

func TestEntModel_IsAValidJobArgument(t *testing.T) {
	friend := &entUser{config: config{driver: entDriver(nil)}, ID: 8, userFriends: new(7), selectValues: entsql.SelectValues{"count": 1}}
	got := delivered(t, &entUser{ID: 7, Edges: entUserEdges{Friends: []*entUser{friend}, loadedTypes: [1]bool{true}}})
	assert.Equal(t, &entUser{ID: 7, Edges: entUserEdges{Friends: []*entUser{{ID: 8}}}}, got)
}
