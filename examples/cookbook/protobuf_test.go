package cookbook

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"
	pb "google.golang.org/protobuf/types/known/wrapperspb" // stands in for your generated package

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/job"
	"github.com/settlemq/settle/settlemem"
)

var greet = job.DefineWith("greet", job.Codec[*pb.StringValue]{
	ContentType: "application/x-protobuf",
	Marshal:     func(m *pb.StringValue) ([]byte, error) { return proto.Marshal(m) },
	Unmarshal:   func(b []byte) (*pb.StringValue, error) { m := new(pb.StringValue); return m, proto.Unmarshal(b, m) },
})

func Example_protobufJob() {
	ctx, stop := context.WithCancel(context.Background())
	queue := new(settlemem.Broker).Queue("greetings")
	router := job.NewRouter()
	rt := &settle.Runtime{}
	if _, err := greet.Enqueue(ctx, queue, pb.String("ann")); err != nil {
		panic(err)
	}
	greet.Work(router, func(_ context.Context, name *pb.StringValue, _ *settle.Delivery) error {
		fmt.Println("hello,", name.GetValue())
		stop()
		return nil
	})
	rt.Handle(queue, router.Handler(), settle.Options{MaxAttempts: 5, DeadLetter: "greetings.dead"})
	fmt.Println("ended:", rt.Run(ctx))
	// Output:
	// hello, ann
	// ended: <nil>
}
