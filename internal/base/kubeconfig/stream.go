package kubeconfig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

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

	version string // the resource version that has been read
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

// List calls found for each object. Unless s is Cached, the result is never older than an earlier one.
func (s *Stream) List(ctx context.Context, found func(runtime.Object)) error {
	for next := ""; ; {
		req := s.get().Param("limit", strconv.Itoa(pageSize)).Timeout(PageTimeout).MaxRetries(2)
		if next != "" {
			req.Param("continue", next)
		} else if s.Cached {
			req.Param("resourceVersion", "0")
		}
		page, err := req.Do(ctx).Get()
		if err != nil {
			return fmt.Errorf("cannot list %s: %w", s.Resource, err)
		}
		objects, err := meta.ExtractList(page)
		list, listErr := meta.ListAccessor(page)
		if err = cmp.Or(err, listErr); err != nil {
			return fmt.Errorf("cannot list %s: %w", s.Resource, err)
		}
		for _, object := range objects {
			found(object)
		}
		if s.version, next = list.GetResourceVersion(), list.GetContinue(); next == "" {
			return nil
		}
	}
}

// Watch calls opened, and then changed for each change since [Stream.List]. It always returns an error.
func (s *Stream) Watch(ctx context.Context, opened func(), changed func(_ runtime.Object, deleted bool)) error {
	err := s.watch(ctx, opened, changed)
	for err == nil {
		err = s.watch(ctx, func() {}, changed)
	}
	return fmt.Errorf("cannot watch %s: %w", s.Resource, err)
}

// watch returns nil if the watch ended normally, so that another can continue from s.version.
func (s *Stream) watch(ctx context.Context, opened func(), changed func(runtime.Object, bool)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(RequestTimeout, func() { cancel(errors.New("the API server stopped responding")) })
	defer stalled.Stop()
	w, err := s.get().Param("watch", "true").Param("resourceVersion", s.version).Param("allowWatchBookmarks", "true").
		Param("timeoutSeconds", strconv.Itoa(int(WatchDuration.Seconds()))).MaxRetries(0).Watch(ctx)
	if err != nil {
		return causeOr(ctx, err)
	}
	defer w.Stop()
	stalled.Reset(WatchDuration + RequestTimeout)
	opened()
	start := time.Now()
	for event := range w.ResultChan() {
		object, ok := event.Object.(metav1.Object)
		if event.Type == watch.Error || !ok {
			return causeOr(ctx, apierrors.FromObject(event.Object))
		}
		s.version = object.GetResourceVersion()
		if event.Type != watch.Bookmark {
			changed(event.Object, event.Type == watch.Deleted)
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
