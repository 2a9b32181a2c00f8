package viewclient

import (
	"context"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Forwarder connects a relay to its upstream stream. No method is called concurrently with itself,
// and only OnConnect may block.
type Forwarder interface {
	// OnWelcome is called with the epoch of subsequent views.
	OnWelcome(e view.Epoch, region string)
	// OnView is called with each view as received, before it is acknowledged.
	OnView(v *view.Service, c viewdiff.Change)
	// OnMessage is called with every message from the server.
	OnMessage(m *pb.SubscribeResponse)
	// Ready returns a channel that is signaled when Next may have a message.
	Ready() <-chan struct{}
	// Next returns the next message to send, or nil. first is true on a new stream.
	Next(first bool) *pb.SubscribeRequest
	// OnConnect runs once a server accepts the stream, and must return when ctx is done.
	OnConnect(ctx context.Context, conn grpc.ClientConnInterface)
}
