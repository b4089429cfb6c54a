package cookbook

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"
	pb "google.golang.org/protobuf/types/known/wrapperspb" // stands in for your generated package

	"github.com/settlemq/settle"
	"github.com/settlemq/settle/app"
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
	a := app.NewWithoutDB(app.Config{})
	if _, err := greet.Enqueue(ctx, queue, pb.String("ann")); err != nil {
		panic(err)
	}
	greet.Work(a.Router, func(_ context.Context, name *pb.StringValue, _ *settle.Delivery) error {
		fmt.Println("hello,", name.GetValue())
		stop()
		return nil
	})
	a.Consume(queue, 1, a.Router.Handler())
	fmt.Println("ended:", a.Run(ctx))
	// Output:
	// hello, ann
	// ended: <nil>
}
