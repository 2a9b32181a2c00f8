// Command testgrpc is the gRPC server that the end-to-end tests deploy. It has a method of each kind,
// and returns $RELEASE in the "release" trailer. It does not import Fairlead.
package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"slices"
	"sync/atomic"
	"syscall"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

var release = metadata.Pairs("release", os.Getenv("RELEASE"))

func main() {
	signal.Notify(usr1, syscall.SIGUSR1)
	signal.Notify(usr2, syscall.SIGUSR2)
	l, err := net.Listen("tcp", ":"+os.Getenv("PORT"))
	if err != nil {
		log.Fatal(err)
	}
	s := grpc.NewServer()
	testpb.RegisterTestServiceServer(s, server{})
	log.Fatal(s.Serve(l))
}

type server struct {
	testpb.UnimplementedTestServiceServer
}

var (
	calls atomic.Int64
	usr1  = make(chan os.Signal, 1) // never read, so the signal stays in it
	usr2  = make(chan os.Signal, 1)
)

// UnaryCall echoes the payload. After SIGUSR1, every third call fails; after SIGUSR2, all do.
func (server) UnaryCall(ctx context.Context, req *testpb.SimpleRequest) (*testpb.SimpleResponse, error) {
	if len(usr2) > 0 || len(usr1) > 0 && calls.Add(1)%3 == 0 {
		return nil, status.Error(codes.Internal, "injected failure")
	}
	return &testpb.SimpleResponse{Payload: req.Payload}, grpc.SetTrailer(ctx, release)
}

// StreamingOutputCall echoes the payload in parts.
func (server) StreamingOutputCall(req *testpb.StreamingOutputCallRequest, stream testpb.TestService_StreamingOutputCallServer) error {
	stream.SetTrailer(release)
	for part := range slices.Chunk(req.Payload.GetBody(), 10_000) {
		if err := stream.Send(&testpb.StreamingOutputCallResponse{Payload: &testpb.Payload{Body: part}}); err != nil {
			return err
		}
	}
	return nil
}

// StreamingInputCall returns the checksum of all payloads in the "sha256-bin" trailer.
func (server) StreamingInputCall(stream testpb.TestService_StreamingInputCallServer) error {
	stream.SetTrailer(release)
	sum := sha256.New()
	for {
		req, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			stream.SetTrailer(metadata.Pairs("sha256-bin", string(sum.Sum(nil))))
			return stream.SendAndClose(&testpb.StreamingInputCallResponse{})
		}
		if err != nil {
			return err
		}
		sum.Write(req.Payload.GetBody())
	}
}

// FullDuplexCall echoes each payload as it arrives.
func (server) FullDuplexCall(stream testpb.TestService_FullDuplexCallServer) error {
	stream.SetTrailer(release)
	for {
		req, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := stream.Send(&testpb.StreamingOutputCallResponse{Payload: req.Payload}); err != nil {
			return err
		}
	}
}
