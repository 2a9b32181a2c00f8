package validate

import (
	"context"

	"google.golang.org/grpc"

	"github.com/fairlead-platform/fairlead/internal/platform/errcode"
)

// Unary is a grpc.UnaryServerInterceptor that applies [Request].
func Unary(ctx context.Context, req any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
	if err := Request(req); err != nil {
		return nil, errcode.ToGRPC(err)
	}
	return next(ctx, req)
}

// Stream is a grpc.StreamServerInterceptor that applies [Request] to every received message.
func Stream(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	return next(srv, stream{ss})
}

type stream struct{ grpc.ServerStream }

func (s stream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return errcode.ToGRPC(Request(m))
}
