package viewstream

import (
	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/schema/slo"
)

// windowSize is the HTTP/2 flow-control window of each stream and connection, in bytes.
const windowSize = 1 << 20

// ServerOptions returns the options that make updates and acknowledgements cheap on a gRPC server. They
// suit its other services too.
func ServerOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.ForceServerCodecV2(Codec()),
		// To size the windows dynamically, gRPC would answer nearly every acknowledgement with a ping.
		grpc.StaticStreamWindowSize(windowSize), grpc.StaticConnWindowSize(windowSize),
		// Every connection would keep this buffer, and TLS has one of its own.
		grpc.ReadBufferSize(0),
		// In a round of updates, thousands of connections hold one at once.
		grpc.WriteBufferSize(4 << 10),
	}
}

// Codec returns the codec that [ServerOptions] sets. A server that replaces it must call this one.
func Codec() encoding.CodecV2 { return codec{encoding.GetCodecV2(grpcproto.Name)} }

// codec is the protobuf codec with shortcuts for the two most frequent messages.
type codec struct{ encoding.CodecV2 }

func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	if b, ok := v.(*batch); ok {
		return b.parts, nil
	}
	return c.CodecV2.Marshal(v)
}

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	if r, ok := v.(*request); ok && r.decodePlain(data) {
		return nil
	}
	return c.CodecV2.Unmarshal(data, v)
}

// request receives a stream's messages. If a message has only outcomes and plain acknowledgements, the codec
// stores them in Outcomes and acks without allocating.
type request struct {
	pb.SubscribeRequest
	acks   []plainAck
	buffer mem.Buffer // the memory of both; nil for any other message
}

// ValidatesItself implements validate.SelfValidating.
func (r *request) ValidatesItself() bool { return r.buffer != nil }

// plainAck is an AppliedView without a NACK. The name is not validated, so it is only fit for lookups.
type plainAck struct {
	service    []byte
	version    slo.VersionKey
	heldMillis uint32
}

func (r *request) reset() {
	if r.buffer != nil {
		r.buffer.Free()
	}
	clear(r.acks)
	r.Message, r.Outcomes, r.acks, r.buffer = nil, nil, r.acks[:0], nil
}

// maxPlainAcks limits the memory that a stream keeps for decoding.
const maxPlainAcks = 64

// Field numbers in view.proto.
const (
	appliedField, outcomesField = 3, 11 // of SubscribeRequest
	viewsField                  = 1     // of ViewsApplied

	serviceField, epochField, counterField, heldField = 1, 2, 3, 5 // of AppliedView
)

// decodePlain sets r.Outcomes and r.acks, or returns false if the message contains anything else.
func (r *request) decodePlain(data mem.BufferSlice) bool {
	r.buffer = data.MaterializeToBuffer(mem.DefaultBufferPool())
	outcomes, rest, _ := cutBytesField(r.buffer.ReadOnlyData(), outcomesField) // Go encodes a oneof last
	views, rest, _ := cutBytesField(rest, appliedField)
	for len(views) > 0 && len(rest) == 0 && len(r.acks) < maxPlainAcks {
		fields, others, ok := cutBytesField(views, viewsField)
		if !ok {
			break
		}
		var a plainAck
		a.service, fields, _ = cutBytesField(fields, serviceField)
		a.version.Epoch, fields = cutVarintField(fields, epochField)
		a.version.Counter, fields = cutVarintField(fields, counterField)
		held, fields := cutVarintField(fields, heldField)
		a.heldMillis = uint32(held)
		r.acks, views, rest = append(r.acks, a), others, fields
	}
	if r.Outcomes = outcomes; len(views)+len(rest) > 0 {
		r.reset()
	}
	return r.buffer != nil
}

// cutBytesField removes the given field from the start of b. If it is not there, rest is b.
func cutBytesField(b []byte, field protowire.Number) (value, rest []byte, ok bool) {
	if len(b) > 0 && uint64(b[0]) == protowire.EncodeTag(field, protowire.BytesType) {
		if value, n := protowire.ConsumeBytes(b[1:]); n > 0 {
			return value, b[1+n:], true
		}
	}
	return nil, b, false
}

// cutVarintField is like cutBytesField for a number.
func cutVarintField(b []byte, field protowire.Number) (value uint64, rest []byte) {
	if len(b) > 0 && uint64(b[0]) == protowire.EncodeTag(field, protowire.VarintType) {
		if value, n := protowire.ConsumeVarint(b[1:]); n > 0 {
			return value, b[1+n:]
		}
	}
	return 0, b
}
