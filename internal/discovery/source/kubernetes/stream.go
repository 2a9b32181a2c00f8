package kubernetes

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
)

// stream reads one resource in one namespace, or in all.
type stream struct {
	kubeconfig.Stream
	throttled atomic.Pointer[error] // set while the API server refuses to resume the watch
}

// newStreams returns the streams of a source, and a function that closes their connections.
func newStreams(cfg *rest.Config, namespaces []string) (streams []*stream, disconnect func(), err error) {
	core, discovery := corev1.SchemeGroupVersion, discoveryv1.SchemeGroupVersion
	clients, err := kubeconfig.NewClients(cfg, map[schema.GroupVersion][]runtime.Object{
		core:      {&corev1.Service{}, &corev1.ServiceList{}, &corev1.Pod{}, &corev1.PodList{}},
		discovery: {&discoveryv1.EndpointSlice{}, &discoveryv1.EndpointSliceList{}},
	})
	if err != nil {
		return nil, nil, err
	}
	for _, r := range []schema.GroupVersionResource{
		core.WithResource("services"), discovery.WithResource("endpointslices"), core.WithResource("pods"),
	} {
		for _, namespace := range namespaces {
			s := kubeconfig.Stream{Client: clients.Groups[r.GroupVersion()], Resource: r.Resource, Namespace: namespace}
			streams = append(streams, &stream{Stream: s})
		}
	}
	return streams, clients.Disconnect, nil
}

// run sends one listing once it has opened a watch, and then changes. It always returns an error.
// It waits out throttling, which it passes to delayed, because a new listing would add load.
func (s *stream) run(ctx context.Context, listings chan<- []change, changes chan<- change, delayed func(error)) error {
	var listing []change
	if err := s.List(ctx, func(object runtime.Object) { listing = append(listing, changeFor(object, false)) }); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	sendListing := sync.OnceFunc(func() { send(ctx, listings, listing) })
	attempted := func(err error) {
		switch {
		case err == nil:
			s.throttled.Store(nil)
			sendListing()
		case apierrors.IsTooManyRequests(err):
			s.throttled.Store(&err)
			delayed(err)
		default:
			cancel(errors.Unwrap(err)) // the remedy may be in the kubeconfig, which the provider reads again
		}
	}
	return s.Watch(ctx, attempted, func(object runtime.Object, deleted bool) { send(ctx, changes, changeFor(object, deleted)) })
}

// checkCurrent returns an error unless every watch is open, and the API server answers a request for the given stream.
func checkCurrent(ctx context.Context, streams []*stream, pinged *stream) error {
	for _, s := range streams {
		if err := s.throttled.Load(); err != nil {
			return *err
		}
	}
	return pinged.Ping(ctx)
}
