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

// frameKey identifies a cached update by the view that it applies to. Zero means a full view.
type frameKey struct {
	base   view.Version
	digest viewdiff.Digest
}

// frame is an update from one view of a service to another. It is encoded once for all streams.
type frame struct {
	base, target *view.Service // a nil base means that the full view is sent
	epoch        view.Epoch    // the epoch announced to subscribers
	kind         viewdiff.ChangeKind
	removed      []view.Removal // since base, oldest first

	msgOnce sync.Once
	msg     grpc.PreparedMsg
	msgErr  error

	batchOnce  sync.Once
	batchBytes []byte // an encoded ViewChanges with one element
	batchErr   error
}

func (f *frame) proto() *pb.ViewChange {
	change := viewdiff.NewChange(f.base, f.target, f.removed...)
	change.Kind = f.kind
	return wire.ChangeProto(change, f.epoch)
}

// standaloneMessage encodes the update as an unbatched message. stream only supplies the codec.
func (f *frame) standaloneMessage(stream pb.SubscriptionService_SubscribeServer) (*grpc.PreparedMsg, error) {
	f.msgOnce.Do(func() {
		f.msgErr = f.msg.Encode(stream, &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Change{Change: f.proto()}})
	})
	return &f.msg, f.msgErr
}

// encodeForBatch returns the update as protobuf bytes that can be concatenated into a batch.
func (f *frame) encodeForBatch() ([]byte, error) {
	f.batchOnce.Do(func() {
		f.batchBytes, f.batchErr = proto.Marshal(&pb.ViewChanges{Changes: []*pb.ViewChange{f.proto()}})
	})
	return f.batchBytes, f.batchErr
}

const (
	// A batch is complete at maxBatchChanges changes, or once its full views have maxBatchEndpoints
	// endpoints.
	maxBatchChanges    = 16
	maxBatchEndpoints  = 1000
	changesFieldNumber = 11 // SubscribeResponse.changes
)

// batchMessage combines updates into one message without re-encoding them. This works because
// concatenating protobuf messages merges their repeated fields.
func batchMessage(frames []*frame) (*pb.SubscribeResponse, error) {
	size := 0
	var parts [maxBatchChanges][]byte
	for i, f := range frames {
		part, err := f.encodeForBatch()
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
