// Package resolver provides client-side service discovery and load balancing for Fairlead.
//
// A [Resolver] subscribes to services and caches the view of each (its endpoints, weights and health)
// in memory and on disk. It picks endpoints from that cache, so requests never wait for the control
// plane. Packages httpresolver and grpcresolver integrate it with net/http and grpc-go. Other clients
// use it directly:
//
//	r, err := resolver.Open(ctx, resolver.Config{StateDir: "/var/lib/app", Services: []string{"payments"}})
//	...
//	defer r.Close()
//	pick, err := r.Pick("payments")
//	... // send a request to pick.Address()
//	pick.Done(resolver.Good)
//
// Cached views never expire. During a control-plane outage the resolver keeps using them, and
// [Resolver.Status] reports their age. If an update is unexpectedly empty, or removes too many
// endpoints at once for health reasons, the resolver keeps previous endpoints in rotation.
package resolver
