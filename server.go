package settle

import "context"

// Server is the network address of a broker or database, for telemetry. If a client is configured
// with several hosts, it is the first one, so that it does not change on a failover. The zero Server
// means that the address is unknown or that there is no server, as with SQLite.
type Server struct {
	Address string // host name, IP address or path of a Unix socket
	Port    int    // 0 if there is none
}

// ServerSource is a [Source] that knows its server.
type ServerSource interface {
	Source
	// Server returns the configured server without any I/O.
	Server() Server
}

// Server returns the server of the subscription's source, or the zero Server.
func (sub *Subscription) Server() Server { return sub.server }

// Server returns the server that the delivery came from, or the zero Server.
func (d *Delivery) Server() Server {
	if d.state.sess == nil {
		return Server{}
	}
	return d.state.sess.sub.server
}

type serverKey struct{}

// WithServer returns a context that carries s. A [Publisher] passes it to [PublishThrough], so that
// middleware can read the server with [ServerFrom].
func WithServer(ctx context.Context, s Server) context.Context {
	return context.WithValue(ctx, serverKey{}, s)
}

// ServerFrom returns the server that a [PublishMiddleware] is publishing to, or the zero Server.
func ServerFrom(ctx context.Context) Server {
	s, _ := ctx.Value(serverKey{}).(Server)
	return s
}
