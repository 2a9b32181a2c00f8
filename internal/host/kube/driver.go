// Package kube runs instances as the pods of a Kubernetes cluster. Each instance has a Secret, with its
// environment, its files and the host's record of it, and one pod, which Kubernetes never restarts. Start with
// [Driver]. See docs/adr/0104.
package kube

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	corev1 "k8s.io/api/core/v1"
	policyv1 "k8s.io/api/policy/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"github.com/fairlead-platform/fairlead/internal/base/errcode"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/deploy/image"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
	"github.com/fairlead-platform/fairlead/internal/schema/workload"
)

// Labels of the objects that a runtime owns. It changes only those that have its cluster ID and name.
const (
	LabelCluster     = "fairlead.dev/cluster"
	LabelRuntime     = "fairlead.dev/runtime"
	LabelWorkload    = "fairlead.dev/workload"
	LabelRevision    = "fairlead.dev/revision"
	LabelRevisionUID = "fairlead.dev/revision-uid"
	LabelInstance    = "fairlead.dev/instance"
)

const (
	pingInterval = 5 * time.Second
	pingsPerKey  = 12 // for each check that the signing key is stored
	maxWrites    = 16 // at a time
)

// Config configures a [Driver].
type Config struct {
	REST *rest.Config
	// ClusterID identifies the Fairlead cluster, and Name the runtime in it. Both must be valid label values.
	ClusterID, Name string
	Allow           Policy
	// StorageClass, which is optional, and VolumeBytes describe the claims of new volumes.
	StorageClass *string
	VolumeBytes  int64
	// KnownVolumes adds to the stored names of the volumes that must never be created again, and returns them all.
	KnownVolumes func(add ...string) []string
	// NameServer, if valid, is that of the node proxies, and Domain is the cluster's DNS domain.
	NameServer netip.Addr
	Domain     string
	// PullSecret returns the Docker config.json file in a secret.
	PullSecret func(ctx context.Context, name string) ([]byte, error)
	Registry   image.Client // only for the entrypoints of one-off instances
	Log        *slog.Logger
	Metrics    promauto.Factory
	// Lease is nil unless the runtime has a standby.
	Lease *Lease
}

// Driver implements [driver.Driver]. Start and Cleanup return at once, and their requests are retried for as long
// as necessary, so an unavailable API server delays instances but fails none.
type Driver struct {
	cfg               Config
	ctx               context.Context
	core, policy      *rest.RESTClient
	disconnect        func()
	workers           sync.WaitGroup
	writing           chan struct{} // a semaphore
	writes            *prometheus.CounterVec
	creating, listing sync.Mutex // of claims, in the order in which they are taken
	claims            atomic.Pointer[[]claim]
	skipped           map[string]error // why Load could not read a namespace
	signingKey        []byte           // set by Load
	outdated          chan struct{}

	mu       sync.Mutex
	pods     map[string]*Pod // by instance ID
	problems map[any]string  // why the API server is unavailable, by the task that is waiting for it
	warned   time.Time       // of a denial in one namespace
}

// New returns a Driver that works until ctx is done. It does not contact the cluster before [Driver.Load].
func New(ctx context.Context, cfg Config) (*Driver, error) {
	if err := cfg.check(); err != nil {
		return nil, err
	}
	core, policy := corev1.SchemeGroupVersion, policyv1.SchemeGroupVersion
	clients, err := kubeconfig.NewClients(cfg.REST, map[schema.GroupVersion][]runtime.Object{
		core: {
			&corev1.Pod{}, &corev1.PodList{}, &corev1.Secret{}, &corev1.SecretList{}, &corev1.EventList{},
			&corev1.PersistentVolumeClaim{}, &corev1.PersistentVolumeClaimList{},
		},
		policy: {&policyv1.PodDisruptionBudget{}, &policyv1.PodDisruptionBudgetList{}},
	})
	if err != nil {
		return nil, err
	}
	d := &Driver{
		cfg: cfg, ctx: ctx, core: clients.Groups[core], policy: clients.Groups[policy], disconnect: clients.Disconnect,
		writing: make(chan struct{}, maxWrites), pods: map[string]*Pod{}, problems: map[any]string{},
		skipped: map[string]error{}, outdated: make(chan struct{}, 1),
		writes: cfg.Metrics.NewCounterVec(prometheus.CounterOpts{
			Name: "fairlead_host_kubernetes_writes_total", Help: "Requests to change Kubernetes objects, by result.",
		}, []string{"result"}),
	}
	cfg.Metrics.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "fairlead_host_kubernetes_paused", Help: "1 while the runtime cannot use the Kubernetes API.",
	}, func() float64 { return float64(min(len(d.Paused()), 1)) })
	return d, nil
}

// Wait blocks until the driver's goroutines have returned.
func (d *Driver) Wait() { d.workers.Wait() }

// owner returns the labels of all of the runtime's objects.
func (d *Driver) owner() labels.Set {
	return labels.Set{LabelCluster: d.cfg.ClusterID, LabelRuntime: d.cfg.Name}
}

// owned returns a stream of the runtime's objects in a namespace.
func (d *Driver) owned(client *rest.RESTClient, resource, namespace string) *kubeconfig.Stream {
	return &kubeconfig.Stream{Client: client, Resource: resource, Namespace: namespace, Labels: d.owner().String()}
}

// Load finds the runtime's instances, and then follows their pods. It returns their [driver.Spec.Record] by ID. It
// deletes the objects of instances that have no signed Secret, unless stored has a template for their ID and namespace.
// It waits for the API server, and fails only if ctx is done first.
// It skips a namespace, other than the default, to which access is denied; see [Driver.Outdated].
func (d *Driver) Load(ctx context.Context, stored map[string]workload.Template) (records map[string][]byte, err error) {
	if !d.retry(ctx, func() error { return d.loadSigningKey(ctx) }) {
		return nil, ctx.Err()
	}
	records = map[string][]byte{}
	for _, namespace := range d.cfg.Allow.namespaces() {
		found := func(object runtime.Object) {
			meta := object.(metav1.Object)
			id := meta.GetLabels()[LabelInstance]
			secret, isSecret := object.(*corev1.Secret)
			signed := isSecret && d.isSigned(secret, id, secret.Data[keyRecord])
			p := d.pod(id)
			if t, known := stored[id]; p == nil && (signed || known && d.cfg.Allow.namespaceOf(t) == namespace) {
				p = d.add(&Pod{id: id, namespace: namespace, name: meta.GetName(), revisionUID: meta.GetLabels()[LabelRevisionUID], created: time.Now()})
			}
			switch {
			case id == "":
			case p == nil || p.namespace != namespace || p.name != meta.GetName():
				d.removeUnsigned(meta, isSecret)
			case signed:
				records[id] = secret.Data[keyRecord]
				p.update(func() { p.identity, p.renewed, p.token = identityIn(secret), time.Now(), string(secret.Data[keyToken]) })
			}
		}
		pods := d.owned(d.core, "pods", namespace)
		secrets := d.owned(d.core, "secrets", namespace)
		if !d.retry(ctx, func() error {
			err := cmp.Or(secrets.List(ctx, found), pods.List(ctx, found), d.relist(ctx, pods))
			if d.concernsOneNamespace(err) {
				d.skipped[namespace], err = err, nil
			}
			return err
		}) {
			return nil, ctx.Err()
		}
		if d.skipped[namespace] == nil {
			d.workers.Go(func() { d.follow(pods) })
			continue
		}
		d.workers.Go(func() {
			if d.retry(d.ctx, func() error { return cmp.Or(secrets.Ping(d.ctx), pods.Ping(d.ctx)) }) {
				notify.Signal(d.outdated)
			}
		})
	}
	if !d.retry(ctx, func() error { return d.listClaims(ctx) }) {
		return nil, ctx.Err()
	}
	d.workers.Go(d.ping)
	d.workers.Go(d.followUsage)
	return records, nil
}

// removeUnsigned deletes, in the background, a Secret or pod that has the runtime's labels but belongs to no instance.
func (d *Driver) removeUnsigned(o metav1.Object, isSecret bool) {
	resource := "pods"
	if isSecret {
		resource = "secrets"
	}
	d.cfg.Log.Warn("deleting an object that has the runtime's labels, but not its signature", "resource", resource, "name", o.GetNamespace()+"/"+o.GetName())
	d.workers.Go(func() { // once, because its namespace may refuse, and that must not pause the runtime
		_ = d.remove(d.ctx, d.core, resource, o.GetNamespace(), o.GetName(), nil)
	})
}

// Outdated returns a channel that receives once a namespace that Load has skipped can be read. The host must then start
// again, to take over the pods there. Until it does, no pod is created in that namespace.
func (d *Driver) Outdated() <-chan struct{} { return d.outdated }

// Denied returns the namespaces that Load has skipped, sorted.
func (d *Driver) Denied() []string { return slices.Sorted(maps.Keys(d.skipped)) }

// concernsOneNamespace reports whether err denies access to a namespace other than the default. That namespace's
// administrator can cause this, so it must not hold up the workloads of the others.
func (d *Driver) concernsOneNamespace(err error) bool {
	return err != nil && isPermissionDenied(err) && !strings.Contains(err.Error(), `namespace "`+d.cfg.Allow.namespaces()[0]+`"`)
}

func (d *Driver) pod(id string) *Pod {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.pods[id]
}

func (d *Driver) allPods() []*Pod {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.pods))
}

func (d *Driver) add(p *Pod) *Pod {
	d.mu.Lock()
	defer d.mu.Unlock()
	p.d, d.pods[p.id] = d, p
	return p
}

// follow passes the changes of one namespace's pods to their instances. pods must have been listed.
func (d *Driver) follow(pods *kubeconfig.Stream) {
	for d.ctx.Err() == nil {
		err := pods.Watch(d.ctx, func(err error) { d.setProblem(pods, err) }, func(object runtime.Object, deleted bool) { d.update(object, deleted) })
		if !errors.Is(err, kubeconfig.ErrListAgain) {
			d.setProblem(pods, err)
		}
		retry.Sleep(d.ctx, retry.EqualJitter(500*time.Millisecond))
		d.retry(d.ctx, func() error { return d.relist(d.ctx, pods) })
	}
}

// update returns the pod's instance, or nil if it has none.
func (d *Driver) update(object runtime.Object, deleted bool) *Pod {
	pod := object.(*corev1.Pod)
	p := d.pod(pod.Labels[LabelInstance])
	if p == nil || p.name != pod.Name || p.namespace != pod.Namespace {
		return nil
	}
	p.observe(pod, deleted)
	return p
}

// relist updates all instances of a namespace, including those whose pods have disappeared.
func (d *Driver) relist(ctx context.Context, pods *kubeconfig.Stream) error {
	began, listed := time.Now(), map[*Pod]bool{}
	if err := pods.List(ctx, func(object runtime.Object) { listed[d.update(object, false)] = true }); err != nil {
		return err
	}
	for _, p := range d.allPods() {
		if p.namespace == pods.Namespace && !listed[p] {
			p.missing(began)
		}
	}
	return nil
}

// ping notices an API server that has stopped answering, which a quiet watch would not. It also follows the claims.
func (d *Driver) ping() {
	for n := 1; retry.Sleep(d.ctx, pingInterval); n++ {
		if n%pingsPerKey == 0 {
			d.keepSigningKey(d.ctx)
		}
		d.retry(d.ctx, func() error {
			err := d.listClaims(d.ctx)
			if errors.Is(err, context.DeadlineExceeded) {
				d.disconnect()
			}
			return err
		})
	}
}

// Paused returns why the API server cannot be used, or "" if it can.
func (d *Driver) Paused() string {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.problems) == 0 {
		return ""
	}
	return slices.Min(slices.Collect(maps.Values(d.problems)))
}

// setProblem records that a task is waiting for the API server or, if err is nil, that it no longer is.
func (d *Driver) setProblem(task any, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	was := len(d.problems)
	if delete(d.problems, task); d.concernsOneNamespace(err) {
		if time.Since(d.warned) > time.Minute {
			d.warned = time.Now()
			d.cfg.Log.Warn("cannot use a namespace; changes to its workloads wait", "error", describeUnavailable(err))
		}
	} else if err != nil && d.ctx.Err() == nil {
		d.problems[task] = describeUnavailable(err)
	}
	if was == 0 && len(d.problems) > 0 {
		d.cfg.Log.Warn("cannot use the Kubernetes API; pods keep running, and changes wait", "error", d.problems[task])
	} else if was > 0 && len(d.problems) == 0 {
		d.cfg.Log.Info("the Kubernetes API is available again")
	}
}

func newBackoff() retry.Backoff {
	return retry.Backoff{Initial: 100 * time.Millisecond, Max: 2 * time.Second, Jitter: retry.EqualJitter}
}

// retry calls f until it succeeds, and returns false if ctx is done first. The driver is paused meanwhile.
func (d *Driver) retry(ctx context.Context, f func() error) bool {
	backoff := newBackoff()
	defer d.setProblem(&backoff, nil)
	for err := f(); err != nil; err = f() {
		if d.setProblem(&backoff, err); !backoff.Sleep(ctx) {
			return false
		}
	}
	return true
}

// write sends a request that changes an object, and stores the response in result unless that is nil.
func (d *Driver) write(ctx context.Context, req *rest.Request, result runtime.Object) error {
	select {
	case d.writing <- struct{}{}:
		defer func() { <-d.writing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := d.cfg.Lease.mayWrite(); err != nil {
		return err
	}
	response := req.Timeout(kubeconfig.RequestTimeout).MaxRetries(0).Do(ctx)
	if err := response.Error(); err != nil {
		d.writes.WithLabelValues("failed").Inc()
		return err
	}
	if d.writes.WithLabelValues("ok").Inc(); result == nil {
		return nil
	}
	return response.Into(result)
}

// remove deletes an object, which need not exist. graceSeconds is optional.
func (d *Driver) remove(ctx context.Context, client *rest.RESTClient, resource, namespace, name string, graceSeconds *int64) error {
	options := &metav1.DeleteOptions{GracePeriodSeconds: graceSeconds}
	if err := d.write(ctx, client.Delete().Namespace(namespace).Resource(resource).Name(name).Body(options), nil); !apierrors.IsNotFound(err) {
		return err
	}
	return nil
}

// classify returns why an object could not be created. Kubernetes has one status code for missing permissions,
// quotas and admission, so only the message tells them apart.
func classify(err error) fleet.WaitReason {
	switch text := err.Error(); {
	case errors.Is(err, errcode.Invalid):
		return fleet.WaitVolume
	case strings.Contains(text, "exceeded quota"), strings.Contains(text, "status unknown for quota"):
		return fleet.WaitQuota
	case isPermissionDenied(err):
		return fleet.WaitAPIServer
	case apierrors.IsForbidden(err), apierrors.IsInvalid(err), apierrors.IsBadRequest(err), apierrors.IsNotFound(err),
		apierrors.IsRequestEntityTooLargeError(err), strings.Contains(text, "denied the request"):
		return fleet.WaitAdmission
	}
	return fleet.WaitAPIServer
}

func isPermissionDenied(err error) bool {
	return apierrors.IsForbidden(err) && strings.Contains(err.Error(), `" cannot `)
}

func describeUnavailable(err error) string {
	switch {
	case errors.Is(err, errcode.Invalid):
		return err.Error()
	case isPermissionDenied(err):
		return err.Error() + "; add the permission to the runtime's Role"
	case apierrors.IsUnauthorized(err):
		return "the Kubernetes API server rejects the runtime's credentials: " + err.Error()
	case apierrors.IsTooManyRequests(err):
		return "the Kubernetes API server is throttling requests: " + err.Error()
	}
	return "the Kubernetes API server is unavailable: " + err.Error()
}

// Prepare checks t against the operator's policy, and asks Kubernetes whether it would admit a pod. It returns
// [errcode.Unavailable] while the API server cannot be used.
func (d *Driver) Prepare(ctx context.Context, t workload.Template) error {
	secret, pod, err := d.objects(ctx, driver.Spec{Ref: driver.Ref{ID: "0", Template: t}, Revision: "check"})
	if err != nil {
		return err
	}
	if err := d.skipped[pod.Namespace]; err != nil {
		return errcode.New(errcode.Unavailable, "", "%s", describeUnavailable(err)).WithReason(string(fleet.WaitAPIServer))
	}
	for _, volume := range t.VolumeNames() {
		if _, err := d.claimFor(ctx, "", pod.Namespace, volume, false); err != nil {
			return err
		}
	}
	pod.OwnerReferences = nil
	for _, object := range []struct {
		resource string
		body     runtime.Object
	}{{"secrets", secret}, {"pods", pod}} {
		err := d.write(ctx, d.core.Post().Namespace(pod.Namespace).Resource(object.resource).Param("dryRun", "All").Body(object.body), nil)
		if err == nil {
			continue
		}
		switch reason := classify(err); reason {
		case fleet.WaitAPIServer:
			return errcode.New(errcode.Unavailable, "", "%s", describeUnavailable(err)).WithReason(string(reason))
		case fleet.WaitAdmission:
			return errcode.New(errcode.Invalid, "", "Kubernetes refuses the pod: %w", err).WithReason(string(reason))
		} // a quota may have room once older pods have exited
	}
	if reason := d.Paused(); reason != "" {
		return errcode.New(errcode.Unavailable, "", "%s", reason).WithReason(string(fleet.WaitAPIServer))
	}
	return nil
}

// Start returns a [*Pod], which creates its objects once its Wait method is called.
func (d *Driver) Start(ctx context.Context, spec driver.Spec) (driver.Instance, error) {
	secret, pod, err := d.objects(ctx, spec)
	if err != nil {
		return nil, err
	}
	p := &Pod{
		d: d, id: spec.ID, namespace: pod.Namespace, name: pod.Name, revisionUID: spec.RevisionUID, secret: secret, spec: pod,
		identity: identityIn(secret),
	}
	if p.setRef(spec.Ref); spec.Streams != nil {
		if err := p.prepareAttached(ctx, spec); err != nil {
			return nil, err
		}
	}
	return d.add(p), nil
}

// Adopt returns a [*Pod]. It must be called after [Driver.Load]. A pod that is missing is never created again.
func (d *Driver) Adopt(ref driver.Ref) (driver.Instance, error) {
	p := d.pod(ref.ID)
	if p == nil {
		p = d.add(&Pod{id: ref.ID, created: time.Now()})
		p.missing(time.Now())
	}
	p.update(func() { p.setRef(ref) })
	return p, nil
}

// Location is where a pod was last seen to run.
type Location struct {
	IP     netip.Addr `json:"ip"`
	NodeIP netip.Addr `json:"nodeIP,omitzero"`
	Node   string     `json:"node,omitempty"`
	Zone   string     `json:"zone,omitempty"`
}

// Location returns where the pod runs, for [Driver.Assume].
func (p *Pod) Location() Location {
	s, _ := p.Status()
	return Location{s.IP, s.NodeIP, s.Node, s.Zone}
}

// Assume makes [Driver.Adopt] take a pod that was ready to be running still, if Load has skipped its namespace. As
// while the API server is unavailable, only the host's probes then decide whether it gets requests.
func (d *Driver) Assume(id string, a workload.Assignment, at Location) {
	if namespace := d.cfg.Allow.namespaceOf(a.Template); d.skipped[namespace] != nil && at.IP.IsValid() {
		d.add(&Pod{
			id: id, namespace: namespace, name: objectName(a.Revision, id), revisionUID: a.RevisionUID, created: time.Now(), proxied: true,
			status: Status{IP: at.IP, NodeIP: at.NodeIP, Node: at.Node, Zone: at.Zone, Started: time.Now(), ContainersReady: true, WasReady: true},
		})
	}
}

// Cleanup deletes an instance's objects in the background. If the host exits first, [Driver.Load] finds them again.
func (d *Driver) Cleanup(ref driver.Ref) error {
	d.mu.Lock()
	p := d.pods[ref.ID]
	delete(d.pods, ref.ID)
	d.mu.Unlock()
	if p != nil && p.name != "" {
		d.workers.Go(func() { d.retry(d.ctx, func() error { return p.removeObjects(d.ctx) }) })
	}
	return nil
}
