package kubernetes

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/connrotation"
)

const (
	pageSize       = 1000
	pageTimeout    = time.Minute
	requestTimeout = 10 * time.Second
	// The API server ends each watch after watchDuration. A watch that outlasts it has stalled.
	watchDuration = time.Minute
)

// stream reads one resource in one namespace, or in all.
type stream struct {
	client              *rest.RESTClient
	resource, namespace string
	version             string // the resource version that has been read
}

// newStreams returns the streams of a source, and a function that closes their connections.
func newStreams(cfg *rest.Config, namespaces []string) (streams []*stream, disconnect func(), err error) {
	scheme := runtime.NewScheme()
	scheme.AddKnownTypes(corev1.SchemeGroupVersion, &corev1.Service{}, &corev1.ServiceList{}, &corev1.Pod{}, &corev1.PodList{})
	scheme.AddKnownTypes(discoveryv1.SchemeGroupVersion, &discoveryv1.EndpointSlice{}, &discoveryv1.EndpointSliceList{})
	metav1.AddToGroupVersion(scheme, corev1.SchemeGroupVersion)
	metav1.AddToGroupVersion(scheme, discoveryv1.SchemeGroupVersion)
	dialer := connrotation.NewDialer((&net.Dialer{Timeout: requestTimeout / 2}).DialContext)

	cfg.Dial, cfg.UserAgent, cfg.QPS, cfg.WarningHandler = dialer.DialContext, "fairlead", -1, rest.NoWarnings{}
	cfg.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	cfg.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	httpClient, err := rest.HTTPClientFor(cfg)
	if err != nil {
		return nil, nil, err
	}
	for _, r := range []struct {
		name, apiPath string
		version       schema.GroupVersion
	}{
		{"services", "/api", corev1.SchemeGroupVersion},
		{"endpointslices", "/apis", discoveryv1.SchemeGroupVersion},
		{"pods", "/api", corev1.SchemeGroupVersion},
	} {
		cfg.APIPath, cfg.GroupVersion = r.apiPath, &r.version
		client, err := rest.RESTClientForConfigAndClient(cfg, httpClient)
		if err != nil {
			return nil, nil, err
		}
		for _, namespace := range namespaces {
			streams = append(streams, &stream{client: client, resource: r.name, namespace: namespace})
		}
	}
	return streams, dialer.CloseAll, nil
}

func (s *stream) get() *rest.Request {
	return s.client.Get().NamespaceIfScoped(s.namespace, s.namespace != metav1.NamespaceAll).Resource(s.resource)
}

// ping checks that the API server and its storage respond, and still accept the credentials.
func (s *stream) ping(ctx context.Context) error {
	if err := s.get().Param("limit", "1").Timeout(requestTimeout).MaxRetries(0).Do(ctx).Error(); err != nil {
		return fmt.Errorf("cannot list %s: %w", s.resource, err)
	}
	return nil
}

// run sends one listing once it has opened a watch, and then changes. It always returns an error.
func (s *stream) run(ctx context.Context, listings chan<- []change, changes chan<- change) error {
	listing, err := s.list(ctx)
	if err != nil {
		return fmt.Errorf("cannot list %s: %w", s.resource, err)
	}
	err = s.watch(ctx, changes, func() { send(ctx, listings, listing) })
	for err == nil {
		err = s.watch(ctx, changes, func() {})
	}
	return fmt.Errorf("cannot watch %s: %w", s.resource, err)
}

// list sets no resource version, so that the result is never older than an earlier one.
func (s *stream) list(ctx context.Context) (listing []change, err error) {
	for next := ""; ; {
		req := s.get().Param("limit", strconv.Itoa(pageSize)).Timeout(pageTimeout).MaxRetries(2)
		if next != "" {
			req.Param("continue", next)
		}
		page, err := req.Do(ctx).Get()
		if err != nil {
			return nil, err
		}
		objects, err := meta.ExtractList(page)
		list, listErr := meta.ListAccessor(page)
		if err = cmp.Or(err, listErr); err != nil {
			return nil, err
		}
		for _, object := range objects {
			listing = append(listing, changeFor(object, false))
		}
		if s.version, next = list.GetResourceVersion(), list.GetContinue(); next == "" {
			return listing, nil
		}
	}
}

// watch returns nil if the watch ended normally, so that another can continue from s.version.
func (s *stream) watch(ctx context.Context, changes chan<- change, opened func()) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(requestTimeout, func() { cancel(errors.New("the API server stopped responding")) })
	defer stalled.Stop()
	w, err := s.get().Param("watch", "true").Param("resourceVersion", s.version).Param("allowWatchBookmarks", "true").
		Param("timeoutSeconds", strconv.Itoa(int(watchDuration.Seconds()))).MaxRetries(0).Watch(ctx)
	if err != nil {
		return causeOr(ctx, err)
	}
	defer w.Stop()
	stalled.Reset(watchDuration + requestTimeout)
	opened()
	start := time.Now()
	for event := range w.ResultChan() {
		object, ok := event.Object.(metav1.Object)
		if event.Type == watch.Error || !ok {
			return causeOr(ctx, apierrors.FromObject(event.Object))
		}
		s.version = object.GetResourceVersion()
		if event.Type != watch.Bookmark {
			send(ctx, changes, changeFor(event.Object, event.Type == watch.Deleted))
		}
	}
	if time.Since(start) < time.Second { // client-go also reports some connection errors this way
		return causeOr(ctx, errors.New("the connection was closed"))
	}
	return causeOr(ctx, nil)
}

func causeOr(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}
