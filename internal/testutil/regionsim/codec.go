package regionsim

import (
	"sync"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// maxSharedBytes limits the encoded size of the changes that a sharingCodec remembers.
const maxSharedBytes = 4 << 20

// sharingCodec is the gRPC codec of subscription streams. Many subscribers receive the same change, so it
// decodes each only once. Receivers must not modify the changes.
type sharingCodec struct {
	mu      sync.Mutex
	decoded map[string]*pb.ViewChange // by encoding
	size    int
}

func (*sharingCodec) Name() string { return "proto" }

func (*sharingCodec) Marshal(v any) (mem.BufferSlice, error) {
	b, err := proto.Marshal(v.(proto.Message))
	return mem.BufferSlice{mem.SliceBuffer(b)}, err
}

func (c *sharingCodec) Unmarshal(data mem.BufferSlice, v any) error {
	const changeField, changesField, ackCanWaitField = 2, 11, 12
	buffer := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buffer.Free()
	b, m := buffer.ReadOnlyData(), v.(*pb.SubscribeResponse)
	field, _, n := protowire.ConsumeTag(b)
	if m.AckCanWait = field == ackCanWaitField; m.GetAckCanWait() { // Go encodes a oneof last
		b = b[n+1:]
		field, _, n = protowire.ConsumeTag(b)
	}
	switch field {
	case changeField:
	case changesField:
		b, _ = protowire.ConsumeBytes(b[n:])
	default:
		return proto.Unmarshal(b, m)
	}
	all := &pb.ViewChanges{}
	for len(b) > 0 {
		_, _, n := protowire.ConsumeTag(b)
		encoded, size := protowire.ConsumeBytes(b[max(n, 0):])
		if err := protowire.ParseError(min(n, size)); err != nil {
			return err
		}
		change, err := c.decode(encoded)
		if err != nil {
			return err
		}
		all.Changes, b = append(all.Changes, change), b[n+size:]
	}
	m.Message = &pb.SubscribeResponse_Changes{Changes: all}
	return nil
}

func (c *sharingCodec) decode(encoded []byte) (*pb.ViewChange, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if change := c.decoded[string(encoded)]; change != nil {
		return change, nil
	}
	change := &pb.ViewChange{}
	if err := proto.Unmarshal(encoded, change); err != nil {
		return nil, err
	}
	if c.size += len(encoded); c.decoded == nil || c.size > maxSharedBytes {
		c.decoded, c.size = map[string]*pb.ViewChange{}, len(encoded)
	}
	c.decoded[string(encoded)] = change
	return change, nil
}
