package hostrpc

import (
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/bulk"
)

// Codec adds a shortcut for the output of sessions, which may be a whole volume, to a gRPC server's codec.
func Codec(others encoding.CodecV2) encoding.CodecV2 { return codec{others} }

type codec struct{ encoding.CodecV2 }

// sessionRequest receives each message of a session in turn.
type sessionRequest struct {
	pb.SessionRequest
	decoder bulk.Decoder
}

func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	if r, ok := v.(*sessionRequest); ok {
		return r.decoder.Decode(&r.SessionRequest, data.Len(), data.CopyTo)
	}
	return c.CodecV2.Unmarshal(data, v)
}
