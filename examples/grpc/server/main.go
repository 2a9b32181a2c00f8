// Command server is an example gRPC service. It listens on $PORT, supports reflection, and finishes
// its calls before it exits. It needs neither Fairlead nor xDS code.
package main

import (
	"context"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"

	"google.golang.org/grpc"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/reflection"
)

func main() {
	l, err := net.Listen("tcp", ":"+os.Getenv("PORT"))
	if err != nil {
		log.Fatal(err)
	}
	s := grpc.NewServer()
	testpb.RegisterTestServiceServer(s, service{})
	reflection.Register(s)

	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	go func() {
		if err := s.Serve(l); err != nil {
			log.Fatal(err)
		}
	}()
	<-ctx.Done()
	s.GracefulStop()
}

// service implements gRPC's own test service, so that the example needs no generated code.
type service struct {
	testpb.UnimplementedTestServiceServer
}

// UnaryCall returns the names of the revision and the instance.
func (service) UnaryCall(context.Context, *testpb.SimpleRequest) (*testpb.SimpleResponse, error) {
	return &testpb.SimpleResponse{ServerId: os.Getenv("FAIRLEAD_REVISION") + " " + os.Getenv("FAIRLEAD_INSTANCE")}, nil
}
