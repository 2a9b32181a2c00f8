package cli

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/bulk"
)

// volumeCodec is the protobuf codec for a client that receives volumes, one at a time. The data in such a message is valid
// only until the next is received.
type volumeCodec struct{ decoder bulk.Decoder }

func (*volumeCodec) Name() string { return "proto" }

func (*volumeCodec) Marshal(message any) ([]byte, error) {
	if m, ok := message.(proto.Message); ok {
		return proto.Marshal(m)
	}
	return nil, fmt.Errorf("cannot encode %T", message)
}

func (c *volumeCodec) Unmarshal(data []byte, message any) error {
	m, ok := message.(proto.Message)
	if !ok {
		return fmt.Errorf("cannot decode into %T", message)
	}
	switch m.(type) {
	case *pb.ExportVolumeResponse, *pb.CopyVolumesResponse:
		return c.decoder.Decode(m, len(data), func(to []byte) int { return copy(to, data) })
	}
	return proto.Unmarshal(data, m)
}
