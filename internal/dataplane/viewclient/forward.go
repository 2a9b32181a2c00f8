package viewclient

import (
	"context"

	"google.golang.org/grpc"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/view"
)

// Passer is who passes views on: a relay. Its methods are called by one
// goroutine at a time each; they do not wait.
type Passer interface {
	// Welcomed is called with the epoch of the views that follow.
	Welcomed(e view.Epoch, region string)
	// Told is called with each view as it was told, before it is acknowledged.
	Told(v *view.Service, c viewdiff.Change)
	// Heard is called with each message.
	Heard(m *pb.SubscribeResponse)
	// Ready is signalled when Next may have something.
	Ready() <-chan struct{}
	// Next is what is said next; nil is nothing. First says that the stream is new.
	Next(first bool) *pb.SubscribeRequest
	// Beside is called on each connection to a control that has welcomed, and
	// returns when ctx ends.
	Beside(ctx context.Context, conn grpc.ClientConnInterface)
}

// passing is a Passer that may be nil.
type passing struct{ p Passer }

func (x passing) next(first bool) *pb.SubscribeRequest {
	if x.p == nil {
		return nil
	}
	return x.p.Next(first)
}

func (x passing) ready() <-chan struct{} {
	if x.p == nil {
		return nil
	}
	return x.p.Ready()
}

func (x passing) heard(m *pb.SubscribeResponse) {
	if x.p != nil {
		x.p.Heard(m)
	}
}
