package viewclient

import (
	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/platform/authz"
	"github.com/fairlead-platform/fairlead/internal/platform/notify"
	"github.com/fairlead-platform/fairlead/view"
)

// Internals holds the parts of a resolver that the agent uses but that are not public API.
type Internals struct {
	Client *Client
	// Report sends a batch of request outcomes to the control plane, or drops it. It does not block.
	Report func(*pb.ReportOutcomesRequest)
}

// ResolverInternals returns the internals of a *resolver.Resolver. Package resolver sets it.
var ResolverInternals func(resolver any) Internals

// SetDownstream makes the client report an agent's xDS and DNS clients along with its own
// acknowledgements. take returns their changes, or all of them if all is set.
func (c *Client) SetDownstream(take func(all bool, incarnation string) []*pb.DownstreamClient) {
	c.takeDownstream.Store(&take)
}

// DownstreamChanged schedules a call to the function given to SetDownstream. It does not block.
func (c *Client) DownstreamChanged() { notify.Signal(c.ackNeeded) }

// RecordUnlisted reports a client's lookup that default deny affects to the server. It does not block.
func (c *Client) RecordUnlisted(u authz.Use) {
	if c.unlisted.Add(u) {
		notify.Signal(c.ackNeeded)
	}
}

// nextAcks returns a message with new acknowledgements, or nil. newStream is set on a stream's first call.
func (c *Client) nextAcks(serverEpoch view.Epoch, newStream bool) *pb.SubscribeRequest {
	// Downstream clients are read last, so that the server learns of every client that has an older view
	// no later than it receives this client's acknowledgement of a newer one.
	m := &pb.ViewsApplied{Views: c.takeAcks(serverEpoch)}
	if take := c.takeDownstream.Load(); take != nil {
		m.Clients = (*take)(newStream, serverEpoch.Incarnation)
	}
	for _, u := range c.unlisted.TakeUnsent(newStream) {
		m.Unlisted = append(m.Unlisted, &pb.ServiceUse{Service: u.Service, Caller: u.Caller, Anonymous: u.Anonymous})
	}
	if len(m.Views)+len(m.Clients)+len(m.Unlisted) == 0 {
		return nil
	}
	return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: m}}
}
