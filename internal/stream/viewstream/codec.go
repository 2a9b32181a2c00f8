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
		// Every connection keeps this buffer, and TLS has one of its own.
		grpc.ReadBufferSize(2 << 10),
		// One TLS record. In a round of updates, thousands of connections hold one at once.
		grpc.WriteBufferSize(16 << 10),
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
	if r, ok := v.(*request); ok && r.decodePlainAcks(data) {
		return nil
	}
	return c.CodecV2.Unmarshal(data, v)
}

// request receives a stream's messages. If a message has only plain acknowledgements, the codec stores
// them in acks without allocating, and leaves the embedded message empty.
type request struct {
	pb.SubscribeRequest
	acks    []plainAck
	encoded []byte // the memory of the service names in acks
}

// plainAck is an AppliedView without a NACK. The name is not validated, so it is only fit for lookups.
type plainAck struct {
	service []byte
	version slo.VersionKey
}

func (r *request) reset() { r.Message, r.acks = nil, r.acks[:0] }

// maxPlainAckBytes limits the memory that a stream keeps for decoding.
const maxPlainAckBytes = 2048

// Field numbers in view.proto.
const (
	appliedField = 3 // of SubscribeRequest
	viewsField   = 1 // of ViewsApplied

	serviceField, epochField, counterField = 1, 2, 3 // of AppliedView
)

// decodePlainAcks sets r.acks, or returns false if the message contains anything else.
func (r *request) decodePlainAcks(data mem.BufferSlice) bool {
	if data.Len() > maxPlainAckBytes {
		return false
	}
	r.encoded = r.encoded[:0]
	for _, part := range data {
		r.encoded = append(r.encoded, part.ReadOnlyData()...)
	}
	views, rest, ok := cutBytesField(r.encoded, appliedField)
	if !ok || len(views) == 0 || len(rest) > 0 {
		return false
	}
	acks := r.acks[:0]
	for len(views) > 0 {
		var a plainAck
		if rest, views, ok = cutBytesField(views, viewsField); !ok {
			return false
		}
		a.service, rest, _ = cutBytesField(rest, serviceField)
		a.version.Epoch, rest = cutVarintField(rest, epochField)
		if a.version.Counter, rest = cutVarintField(rest, counterField); len(rest) > 0 {
			return false
		}
		acks = append(acks, a)
	}
	r.acks = acks
	return true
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
