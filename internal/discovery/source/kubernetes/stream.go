package kubernetes

import (
	"context"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
)

// stream reads one resource in one namespace, or in all.
type stream struct{ kubeconfig.Stream }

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
			streams = append(streams, &stream{s})
		}
	}
	return streams, clients.Disconnect, nil
}

// run sends one listing once it has opened a watch, and then changes. It always returns an error.
func (s *stream) run(ctx context.Context, listings chan<- []change, changes chan<- change) error {
	var listing []change
	if err := s.List(ctx, func(object runtime.Object) { listing = append(listing, changeFor(object, false)) }); err != nil {
		return err
	}
	return s.Watch(ctx, func() { send(ctx, listings, listing) },
		func(object runtime.Object, deleted bool) { send(ctx, changes, changeFor(object, deleted)) })
}
