package kubeconfig

import (
	"context"
	"fmt"
	"net"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/pager"
	"k8s.io/client-go/util/connrotation"
)

const (
	// RequestTimeout limits a request for one object.
	RequestTimeout = 10 * time.Second
	// WatchDuration is when the API server ends each watch. One that outlasts it has stalled.
	WatchDuration = time.Minute

	// PageTimeout limits a request for one page of a list.
	PageTimeout = time.Minute

	pageSize = 1000
)

// Clients has a client for each API group. They share their connections.
type Clients struct {
	Groups map[schema.GroupVersion]*rest.RESTClient
	// Disconnect closes the connections, which may have stalled. Later requests open new ones.
	Disconnect func()
}

// NewClients returns clients that can decode the given types. They do not limit their rate.
func NewClients(cfg *rest.Config, types map[schema.GroupVersion][]runtime.Object) (Clients, error) {
	silenceKlog()
	scheme := runtime.NewScheme()
	for version, objects := range types {
		scheme.AddKnownTypes(version, objects...)
		metav1.AddToGroupVersion(scheme, version)
	}
	dialer := connrotation.NewDialer((&net.Dialer{Timeout: RequestTimeout / 2}).DialContext)
	cfg = rest.CopyConfig(cfg)
	cfg.Dial, cfg.UserAgent, cfg.QPS, cfg.WarningHandler = dialer.DialContext, "fairlead", -1, rest.NoWarnings{}
	cfg.NegotiatedSerializer = serializer.NewCodecFactory(scheme).WithoutConversion()
	cfg.AcceptContentTypes = runtime.ContentTypeProtobuf + "," + runtime.ContentTypeJSON
	httpClient, err := rest.HTTPClientFor(cfg)
	if err != nil {
		return Clients{}, err
	}
	c := Clients{Groups: map[schema.GroupVersion]*rest.RESTClient{}, Disconnect: dialer.CloseAll}
	for version := range types {
		if cfg.APIPath, cfg.GroupVersion = "/apis", &version; version.Group == "" {
			cfg.APIPath = "/api"
		}
		if c.Groups[version], err = rest.RESTClientForConfigAndClient(cfg, httpClient); err != nil {
			return Clients{}, err
		}
	}
	return c, nil
}

// Stream reads one resource in one namespace, or in all. Only Ping may be called concurrently.
type Stream struct {
	Client              *rest.RESTClient
	Resource, Namespace string
	Labels, Fields      string // optional selectors
	// Cached lets the API server list from its cache, which is cheaper but may be out of date.
	Cached bool

	version string // of the last listing
}

func (s *Stream) get() *rest.Request {
	req := s.Client.Get().NamespaceIfScoped(s.Namespace, s.Namespace != metav1.NamespaceAll).Resource(s.Resource)
	if s.Labels != "" {
		req.Param("labelSelector", s.Labels)
	}
	if s.Fields != "" {
		req.Param("fieldSelector", s.Fields)
	}
	return req
}

// Ping checks that the API server and its storage respond, and still accept the credentials.
func (s *Stream) Ping(ctx context.Context) error {
	if err := s.get().Param("limit", "1").Timeout(RequestTimeout).MaxRetries(0).Do(ctx).Error(); err != nil {
		return fmt.Errorf("cannot list %s: %w", s.Resource, err)
	}
	return nil
}

// List calls found for each object, and holds only a few pages at a time. Unless s is Cached, the result is never
// older than an earlier one.
func (s *Stream) List(ctx context.Context, found func(runtime.Object)) error {
	var version string
	pages := pager.ListPager{PageSize: pageSize, PageFn: func(ctx context.Context, o metav1.ListOptions) (runtime.Object, error) {
		if s.Cached && o.Continue == "" {
			o.ResourceVersion = "0"
		}
		page, err := s.get().SpecificallyVersionedParams(&o, metav1.ParameterCodec, metav1.SchemeGroupVersion).Timeout(PageTimeout).MaxRetries(2).Do(ctx).Get()
		if list, ok := page.(metav1.ListInterface); ok {
			version = list.GetResourceVersion()
		}
		return page, err
	}}
	err := pages.EachListItem(ctx, metav1.ListOptions{}, func(object runtime.Object) error {
		found(object)
		return nil
	})
	if err != nil {
		return fmt.Errorf("cannot list %s: %w", s.Resource, err)
	}
	s.version = version
	return nil
}
