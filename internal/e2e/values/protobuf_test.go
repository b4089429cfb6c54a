// Package values tests job arguments whose types come from other modules.
package values

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/job/jobtest"
)

func arrivesWhole[M proto.Message](t *testing.T, m M) {
	t.Helper()
	_, err := proto.Marshal(m) // it fills the message's unexported caches
	require.NoError(t, err)
	typ := job.Define[M]("message")
	got, err := typ.Decode(jobtest.Delivery(t, typ, m))
	require.NoError(t, err)
	assert.True(t, proto.Equal(m, got), got)
}

func TestDefine_AcceptsProtobufMessages(t *testing.T) {
	arrivesWhole(t, timestamppb.New(time.Now()))
	arrivesWhole(t, structpb.NewStringValue("text"))
	arrivesWhole(t, &descriptorpb.DescriptorProto{Name: new(""), Field: []*descriptorpb.FieldDescriptorProto{{Number: new(int32(7))}}})
}

func TestDefine_ChecksAStructThatEmbedsAProtobufMessage(t *testing.T) {
	type payment struct {
		*timestamppb.Timestamp
		cents int64
	}
	_, err := job.Define[payment]("payment").Message(payment{timestamppb.Now(), 4200})
	assert.ErrorContains(t, err, "payment.cents")
}
