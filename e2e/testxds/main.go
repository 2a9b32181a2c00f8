//go:build xds

// Command testxds lets the end-to-end tests drive grpc-go as they drive Envoy. It serves HTTP on the
// address in its argument, and turns each request into a call to xds:///HOST, with its X- headers
// as metadata. It responds with the server's ID, or with status 502 and the gRPC code. It does not import Fairlead.
package main

import (
	"fmt"
	"log"
	"net/http"
	"os"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	testpb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	_ "google.golang.org/grpc/xds"
)

func main() {
	var channels sync.Map
	log.Fatal(http.ListenAndServe(os.Args[1], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		open, _ := channels.LoadOrStore(r.Host, sync.OnceValue(func() *grpc.ClientConn {
			conn, err := grpc.NewClient("xds:///"+r.Host, grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				log.Fatal(err)
			}
			return conn
		}))
		ctx := r.Context()
		for name := range r.Header {
			if strings.HasPrefix(name, "X-") {
				ctx = metadata.AppendToOutgoingContext(ctx, name, r.Header.Get(name))
			}
		}
		resp, err := testpb.NewTestServiceClient(open.(func() *grpc.ClientConn)()).UnaryCall(ctx, &testpb.SimpleRequest{})
		if err != nil {
			http.Error(w, fmt.Sprintf("code=%d %v", status.Code(err), err), http.StatusBadGateway)
			return
		}
		fmt.Fprint(w, resp.GetServerId())
	})))
}
