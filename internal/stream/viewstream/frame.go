package viewstream

import (
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/viewdiff"
	"github.com/fairlead-platform/fairlead/internal/schema/wire"
	"github.com/fairlead-platform/fairlead/view"
)

// frameKey identifies a cached update by the view that it applies to. Zero means a full view.
type frameKey struct {
	base   view.Version
	digest viewdiff.Digest
}

// frame is an update from one view of a service to another. It is encoded once for all streams.
type frame struct {
	base, target *view.Service // may be excerpts; a nil base means that the full view is sent
	epoch        view.Epoch    // the epoch announced to subscribers
	kind         viewdiff.ChangeKind
	removed      []view.Removal // since base, oldest first
	awaited      bool           // a planned stop or a rollout may be waiting for its acknowledgements

	standalone [2]struct { // without and with ack_can_wait
		once sync.Once
		msg  grpc.PreparedMsg
		err  error
	}

	batchOnce  sync.Once
	batchBytes mem.Buffer // an encoded ViewChanges with one element
	batchErr   error
}

func (f *frame) proto() *pb.ViewChange {
	change := viewdiff.NewChange(f.base, f.target, f.removed...)
	change.Kind = f.kind
	return wire.ChangeProto(change, f.epoch)
}

// standaloneMessage encodes the update as an unbatched message. stream only supplies the codec.
func (f *frame) standaloneMessage(ackCanWait bool, stream grpc.ServerStream) (*grpc.PreparedMsg, error) {
	x := &f.standalone[0]
	if ackCanWait {
		x = &f.standalone[1]
	}
	x.once.Do(func() {
		x.err = x.msg.Encode(stream, &pb.SubscribeResponse{Message: &pb.SubscribeResponse_Change{Change: f.proto()}, AckCanWait: ackCanWait})
	})
	return &x.msg, x.err
}

// encodeForBatch returns the update as protobuf bytes that can be concatenated into a batch.
func (f *frame) encodeForBatch() (mem.Buffer, error) {
	f.batchOnce.Do(func() {
		b, err := proto.Marshal(&pb.ViewChanges{Changes: []*pb.ViewChange{f.proto()}})
		f.batchBytes, f.batchErr = mem.SliceBuffer(b), err
	})
	return f.batchBytes, f.batchErr
}

const (
	// A batch is complete at maxBatchChanges changes, or once its full views have maxBatchEndpoints
	// endpoints.
	maxBatchChanges   = 16
	maxBatchEndpoints = 1000

	changesField, ackCanWaitField = 11, 12 // of SubscribeResponse
)

// newMessage returns the argument of SendMsg that sends frames on stream.
func newMessage(frames []*frame, ackCanWait bool, stream grpc.ServerStream) (any, error) {
	if len(frames) == 1 {
		return frames[0].standaloneMessage(ackCanWait, stream)
	}
	return newBatch(frames, ackCanWait)
}

// batch is an encoded SubscribeResponse with several updates.
type batch struct {
	parts  mem.BufferSlice // the header, then the frames' shared bytes
	header [8]byte
}

// newBatch combines updates into one message without re-encoding them. This works because
// concatenating protobuf messages merges their repeated fields.
func newBatch(frames []*frame, ackCanWait bool) (*batch, error) {
	b, size := &batch{parts: make(mem.BufferSlice, 1, 1+len(frames))}, 0
	for _, f := range frames {
		part, err := f.encodeForBatch()
		if err != nil {
			return nil, err
		}
		b.parts, size = append(b.parts, part), size+part.Len()
	}
	header := b.header[:0]
	if ackCanWait {
		header = append(protowire.AppendTag(header, ackCanWaitField, protowire.VarintType), 1)
	}
	header = protowire.AppendTag(header, changesField, protowire.BytesType)
	b.parts[0] = mem.SliceBuffer(protowire.AppendVarint(header, uint64(size)))
	return b, nil
}

// ProtoReflect lets a gRPC server without [ServerOptions] send the batch, at the cost of copying it.
func (b *batch) ProtoReflect() protoreflect.Message {
	m := new(pb.SubscribeResponse).ProtoReflect()
	m.SetUnknown(b.parts.Materialize())
	return m
}
