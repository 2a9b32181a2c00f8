//go:build xds

// Command client calls the example server until it is interrupted, and exits with status 1 if a call
// fails. Its argument is a target such as xds:///orders, and $GRPC_XDS_BOOTSTRAP names the output of
// "fairlead discovery bootstrap grpc".
//
// The build tag only keeps gRPC's large xds package out of "go build ./...".
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	_ "google.golang.org/grpc/xds" // registers the xds:/// scheme
)

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: client xds:///SERVICE")
	}
	conn, err := grpc.NewClient(os.Args[1], grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatal(err)
	}
	client := testpb.NewTestServiceClient(conn)
	for range time.Tick(100 * time.Millisecond) {
		resp, err := client.UnaryCall(context.Background(), &testpb.SimpleRequest{})
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("reply from", resp.GetServerId())
	}
}
