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
)

const streamsPerConn = 100

// runSubscribers calls openStream for each simulated subscriber, then blocks forever. Each stream
// must call synced once it has received its initial views.
func runSubscribers(address string, size clusterSize, openStream func(conn *grpc.ClientConn, i int, synced func()) error) {
	creds := credentials.NewTLS(&tls.Config{InsecureSkipVerify: true, MinVersion: tls.VersionTLS13, NextProtos: []string{"h2"}})
	var opened sync.WaitGroup
	gate := make(chan struct{}, 4) // mimics a server that limits new connections
	for first := 0; first < size.subscribers; first += streamsPerConn {
		gate <- struct{}{}
		opened.Add(1)
		go func() {
			defer opened.Done()
			defer func() { <-gate }()
			conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(creds), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)))
			if err != nil {
				log.Fatal(err)
			}
			var all sync.WaitGroup
			for i := first; i < min(first+streamsPerConn, size.subscribers); i++ {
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
		stream, err := pb.NewSubscriptionServiceClient(conn).Subscribe(metadata.AppendToOutgoingContext(context.Background(), "name", name))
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

// newAck acknowledges a batch of changes in one message, as the real client does.
func newAck(changes ...*pb.ViewChange) *pb.SubscribeRequest {
	out := &pb.ViewsApplied{}
	for _, c := range changes {
		out.Views = append(out.Views, &pb.AppliedView{Service: c.GetService(), Epoch: 1, Counter: c.GetCounter()})
	}
	return &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Applied{Applied: out}}
}

// acknowledge replies to each change and heartbeat. It calls synced once the initial views arrive.
func acknowledge(stream pb.SubscriptionService_SubscribeClient, synced func()) {
	for changes, all := 0, false; ; {
		m, err := stream.Recv()
		if err != nil {
			log.Fatalf("stream closed: %v", err)
		}
		var reply *pb.SubscribeRequest
		switch m := m.GetMessage().(type) {
		case *pb.SubscribeResponse_Change:
			reply = newAck(m.Change)
			changes++
		case *pb.SubscribeResponse_Changes:
			reply = newAck(m.Changes.GetChanges()...)
			changes += len(m.Changes.GetChanges())
		case *pb.SubscribeResponse_Heartbeat:
			reply = &pb.SubscribeRequest{Message: &pb.SubscribeRequest_Heartbeat{Heartbeat: &pb.Heartbeat{}}}
		case *pb.SubscribeResponse_Rejection, *pb.SubscribeResponse_Rejected:
			log.Fatalf("subscription rejected: %v", m)
		}
		if reply == nil {
			continue
		}
		if !all && changes >= servicesPerSubscriber {
			all = true
			synced()
		}
		if err := stream.Send(reply); err != nil {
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
