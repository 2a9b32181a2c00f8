package main

import (
	"fmt"
	"iter"

	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
)

// reply is a simulated subscriber's answer to the last message from the server.
type reply struct {
	encoded []byte // a SubscribeRequest, or nil
	changes int    // received so far
}

// replyCodec turns a received message into the bytes that the real client would answer with. It skips
// the endpoints, because the subscribers share the CPUs with the server under test.
type replyCodec struct{ encoding.CodecV2 }

func newReplyCodec() replyCodec { return replyCodec{encoding.GetCodecV2(grpcproto.Name)} }

func (c replyCodec) Marshal(v any) (mem.BufferSlice, error) {
	if r, ok := v.(*reply); ok {
		return mem.BufferSlice{mem.SliceBuffer(r.encoded)}, nil
	}
	return c.CodecV2.Marshal(v)
}

// Field numbers in view.proto.
const (
	responseChange, responseChanges = 2, 11
	changeService, changeCounter    = 1, 4
	requestApplied, appliedViews    = 3, 1

	appliedService, appliedEpoch, appliedCounter = 1, 2, 3
)

func (c replyCodec) Unmarshal(data mem.BufferSlice, v any) (err error) {
	buf := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buf.Free()
	r, views := v.(*reply), make([]byte, 0, 512)
	for field, value := range fields(buf.ReadOnlyData()) {
		switch field {
		case responseChange:
			views, r.changes = appendAck(views, value), r.changes+1
		case responseChanges:
			for _, change := range fields(value) {
				views, r.changes = appendAck(views, change), r.changes+1
			}
		}
	}
	if len(views) > 0 { // a batch is acknowledged in one message
		r.encoded = appendField(make([]byte, 0, len(views)+4), requestApplied, views)
		return nil
	}
	var m pb.SubscribeResponse
	switch r.encoded, err = nil, proto.Unmarshal(buf.ReadOnlyData(), &m); {
	case m.GetRejection() != nil || m.GetRejected() != nil:
		err = fmt.Errorf("subscription rejected: %v", &m)
	case m.GetHeartbeat() != nil:
		r.encoded, err = proto.Marshal(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Heartbeat{Heartbeat: &pb.Heartbeat{}}})
	}
	return err
}

// appendAck appends the acknowledgement of an encoded ViewChange to an encoded ViewsApplied.
func appendAck(views, change []byte) []byte {
	ack := make([]byte, 0, 64)
	for field, value := range fields(change) {
		if field == changeService {
			ack = appendField(ack, appliedService, value)
		} else if field == changeCounter {
			ack = protowire.AppendVarint(protowire.AppendTag(ack, appliedEpoch, protowire.VarintType), epoch.Number)
			ack = append(protowire.AppendTag(ack, appliedCounter, protowire.VarintType), value...)
			break
		}
	}
	return appendField(views, appliedViews, ack)
}

func appendField(b []byte, field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, field, protowire.BytesType), value)
}

// fields iterates over a well-formed message. It yields values without their length prefix.
func fields(b []byte) iter.Seq2[protowire.Number, []byte] {
	return func(yield func(protowire.Number, []byte) bool) {
		for len(b) > 0 {
			field, kind, n := protowire.ConsumeTag(b)
			end := n + protowire.ConsumeFieldValue(field, kind, b[n:])
			value := b[n:end]
			if kind == protowire.BytesType {
				value, _ = protowire.ConsumeBytes(value)
			}
			if b = b[end:]; !yield(field, value) {
				return
			}
		}
	}
}
