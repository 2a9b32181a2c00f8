// Package grpctest runs gRPC servers in tests.
package grpctest

import (
	"errors"
	"net"

	"google.golang.org/grpc"
)

// Serve is like s.Serve, but also returns nil if the server has already been stopped. That happens
// when a test ends before its server goroutine is scheduled.
func Serve(s *grpc.Server, l net.Listener) error {
	if err := s.Serve(l); !errors.Is(err, grpc.ErrServerStopped) {
		return err
	}
	return nil
}
