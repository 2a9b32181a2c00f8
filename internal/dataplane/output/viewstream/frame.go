package viewstream

import (
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/model/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/model/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// frameKey identifies a cached delta by the view that it starts from. Zero means a full view.
type frameKey struct {
	base   view.Version
	digest viewdiff.Digest
}

// frame is an update from one view of a service to another. It caches its encodings, as a message of
// its own and as part of a batch, so that all streams can share them.
type frame struct {
	base, to *view.Service // base may be nil
	epoch    view.Epoch    // from the preceding welcome message
	kind     viewdiff.ChangeKind
	removed  []view.Removal // since base, oldest first

	msgOnce sync.Once
	msg     grpc.PreparedMsg
	err     error

	partOnce sync.Once
	part     []byte // an encoded ViewChanges with one element
	partErr  error
}

func (f *frame) proto() *pb.ViewChange {
	change := viewdiff.NewChange(f.base, f.to, f.removed...)
	change.Kind = f.kind
	return wire.ChangeProto(change, f.epoch)
}

// encoded returns the change as a standalone message. stream can be any stream of this server.
func (f *frame) encoded(stream pb.SubscriptionService_SubscribeServer) (*grpc.PreparedMsg, error) {
	f.msgOnce.Do(func() {
		f.err = f.msg.Encode(stream, &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Change{Change: f.proto()}})
	})
	return &f.msg, f.err
}

// encodedPart returns the change as protobuf bytes that can be concatenated into a batch.
func (f *frame) encodedPart() ([]byte, error) {
	f.partOnce.Do(func() {
		f.part, f.partErr = proto.Marshal(&pb.ViewChanges{Changes: []*pb.ViewChange{f.proto()}})
	})
	return f.part, f.partErr
}

const (
	// A batch is complete at maxBatchChanges changes, or once its full views have maxBatchEndpoints
	// endpoints.
	maxBatchChanges    = 16
	maxBatchEndpoints  = 1000
	changesFieldNumber = 11 // SubscribeResponse.changes
)

// batchMessage combines frames without re-encoding them: concatenating protobuf messages merges their
// repeated fields.
func batchMessage(frames []*frame) (*pb.SubscribeResponse, error) {
	size := 0
	var parts [maxBatchChanges][]byte
	for i, f := range frames {
		part, err := f.encodedPart()
		if err != nil {
			return nil, err
		}
		parts[i] = part
		size += len(part)
	}
	b := protowire.AppendTag(make([]byte, 0, size+16), changesFieldNumber, protowire.BytesType)
	b = protowire.AppendVarint(b, uint64(size))
	for _, part := range parts[:len(frames)] {
		b = append(b, part...)
	}
	m := &pb.SubscribeResponse{}
	m.ProtoReflect().SetUnknown(b)
	return m, nil
}
