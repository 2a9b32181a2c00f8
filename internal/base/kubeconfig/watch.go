package kubeconfig

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/util/wait"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/tools/cache"
)

// ErrListAgain means that a watch cannot continue from its resource version. That is routine, for example after
// an API server's restart.
var ErrListAgain = errors.New("the API server ended the watch, and requires a new listing")

// resumeBackoff paces the attempts to resume a watch.
var resumeBackoff = wait.Backoff{Duration: 500 * time.Millisecond, Factor: 2, Jitter: 1, Cap: 4 * time.Second, Steps: math.MaxInt32}

// Watch calls changed for each change since [Stream.List], until a new listing is needed. It always returns an error.
//
// It resumes where it left off if the API server throttles it or refuses the connection. It calls attempted with the
// result of each attempt to open the watch, so changes are delayed from an error until the next nil.
func (s *Stream) Watch(ctx context.Context, attempted func(error), changed func(_ runtime.Object, deleted bool)) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(RequestTimeout, func() { cancel(errors.New("the API server stopped responding")) })
	defer stalled.Stop()

	source := listedSource{&cache.ListWatch{
		// The reflector would hold every object of a listing at once, so it gets only the version of ours.
		ListWithContextFunc: func(context.Context, metav1.ListOptions) (runtime.Object, error) {
			return &metav1.List{ResourceVersion: s.version}, nil
		},
		WatchFuncWithContext: func(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
			stalled.Reset(RequestTimeout)
			w, err := s.open(ctx, o)
			stalled.Reset(WatchDuration + RequestTimeout)
			if ctx.Err() == nil && !isExpired(err) {
				attempted(s.watchError(err))
			}
			return w, err
		},
	}}
	reflector := cache.NewReflectorWithOptions(source, nil, forwarder(changed), cache.ReflectorOptions{Name: s.Resource, Backoff: new(resumeBackoff)})
	err := reflector.ListAndWatchWithContext(ctx)
	if err == nil || isExpired(err) {
		err = ErrListAgain
	}
	return s.watchError(cmp.Or(context.Cause(ctx), err))
}

func (s *Stream) open(ctx context.Context, o metav1.ListOptions) (watch.Interface, error) {
	o.Watch, o.TimeoutSeconds = true, new(int64(WatchDuration.Seconds()))
	return s.get().SpecificallyVersionedParams(&o, metav1.ParameterCodec, metav1.SchemeGroupVersion).MaxRetries(0).Watch(ctx)
}

func (s *Stream) watchError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("cannot watch %s: %w", s.Resource, err)
}

func isExpired(err error) bool { return apierrors.IsResourceExpired(err) || apierrors.IsGone(err) }

// listedSource keeps the reflector from asking for a streamed listing of its own.
type listedSource struct{ *cache.ListWatch }

func (listedSource) IsWatchListSemanticsUnSupported() bool { return true }

// forwarder is a [cache.ReflectorStore] that passes changes on, and stores nothing.
type forwarder func(_ runtime.Object, deleted bool)

func (f forwarder) Add(object any) error { return f.Update(object) }

func (f forwarder) Update(object any) error {
	f(object.(runtime.Object), false)
	return nil
}

func (f forwarder) Delete(object any) error {
	f(object.(runtime.Object), true)
	return nil
}

func (forwarder) Replace([]any, string) error { return nil }

func (forwarder) Resync() error { return nil }
