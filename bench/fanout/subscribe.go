package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"sync"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	discovery "github.com/envoyproxy/go-control-plane/envoy/service/discovery/v3"
	endpointservice "github.com/envoyproxy/go-control-plane/envoy/service/endpoint/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	pb "github.com/fairlead-platform/fairlead/api/fairlead/v1"
	"github.com/fairlead-platform/fairlead/internal/base/reconnect"
)

// runSubscribers calls openStream for each simulated subscriber, then blocks forever. Each stream
// must call synced once it has received its initial views.
func runSubscribers(address string, size clusterSize, openStream func(conn *grpc.ClientConn, i int, synced func()) error) {
	creds := credentials.NewTLS(&tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"}})
	var opened sync.WaitGroup
	gate := make(chan struct{}, 4) // mimics a server that limits new connections
	for first := 0; first < size.subscribers; first += size.streamsPerConn {
		gate <- struct{}{}
		opened.Add(1)
		go func() {
			defer opened.Done()
			defer func() { <-gate }()
			conn, err := grpc.NewClient(address, append(reconnect.DialOptions(), grpc.WithTransportCredentials(creds))...)
			if err != nil {
				log.Fatal(err)
			}
			var all sync.WaitGroup
			for i := first; i < min(first+size.streamsPerConn, size.subscribers); i++ {
				all.Add(1)
				if err := openStream(conn, i, all.Done); err != nil {
					log.Fatal(err)
				}
			}
			all.Wait()
		}()
	}
	opened.Wait()
	fmt.Println("subscribed")
	select {}
}

// runFairleadSubscribers connects size.subscribers simulated clients to a Fairlead server. It never returns.
func runFairleadSubscribers(address string, size clusterSize) {
	runSubscribers(address, size, func(conn *grpc.ClientConn, i int, synced func()) error {
		name := fmt.Sprintf("c%05d", i)
		stream, err := pb.NewSubscriptionServiceClient(conn).Subscribe(metadata.AppendToOutgoingContext(context.Background(), "name", name), grpc.ForceCodecV2(newReplyCodec()))
		if err != nil {
			return err
		}
		hello := &pb.SubscribeHello{Name: name, Session: "s", Library: "bench 1"}
		if err := stream.Send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Hello{Hello: hello}}); err != nil {
			return err
		}
		e := &pb.SubscriptionEdit{}
		for _, s := range size.subscriptions(i) {
			e.Add = append(e.Add, &pb.Subscription{Service: s})
		}
		if err := stream.Send(&pb.SubscribeRequest{Message: &pb.SubscribeRequest_Edit{Edit: e}}); err != nil {
			return err
		}
		go acknowledge(stream, synced)
		return nil
	})
}

// acknowledge replies to each change and heartbeat. It calls synced once the initial views arrive.
func acknowledge(stream pb.SubscriptionService_SubscribeClient, synced func()) {
	for r, all := new(reply), false; ; {
		if err := stream.RecvMsg(r); err != nil {
			log.Fatalf("stream closed: %v", err)
		}
		if r.encoded == nil {
			continue
		}
		if !all && r.changes >= servicesPerSubscriber {
			all = true
			synced()
		}
		if err := stream.SendMsg(r); err != nil {
			log.Fatalf("cannot acknowledge: %v", err)
		}
	}
}

// runXDSSubscribers connects size.subscribers simulated clients to an xDS server. It never returns.
func runXDSSubscribers(address string, size clusterSize) {
	runSubscribers(address, size, func(conn *grpc.ClientConn, i int, synced func()) error {
		stream, err := endpointservice.NewEndpointDiscoveryServiceClient(conn).DeltaEndpoints(context.Background())
		if err != nil {
			return err
		}
		if err := stream.Send(&discovery.DeltaDiscoveryRequest{Node: &core.Node{Id: fmt.Sprintf("c%05d", i)}, TypeUrl: typeEDS, ResourceNamesSubscribe: size.subscriptions(i)}); err != nil {
			return err
		}
		go func() {
			for first := true; ; first = false {
				m, err := stream.Recv()
				if err != nil {
					log.Fatalf("stream closed: %v", err)
				}
				if err := stream.Send(&discovery.DeltaDiscoveryRequest{TypeUrl: typeEDS, ResponseNonce: m.GetNonce()}); err != nil {
					log.Fatalf("cannot acknowledge: %v", err)
				}
				if first {
					synced()
				}
			}
		}()
		return nil
	})
}
