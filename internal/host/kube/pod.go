package kube

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"

	"github.com/fairlead-platform/fairlead/internal/base/credential"
	"github.com/fairlead-platform/fairlead/internal/base/kubeconfig"
	"github.com/fairlead-platform/fairlead/internal/base/notify"
	"github.com/fairlead-platform/fairlead/internal/base/retry"
	"github.com/fairlead-platform/fairlead/internal/host/driver"
	"github.com/fairlead-platform/fairlead/internal/host/logs"
	"github.com/fairlead-platform/fairlead/internal/schema/fleet"
)

const (
	dialTimeout = time.Second
	// maxSilentDials is how many connections to a listening pod may go unanswered in a row. One lost packet causes one.
	maxSilentDials = 2
	// abandonAfter is how long a deleted pod may outlast its grace period before its node is taken to be lost.
	abandonAfter = 30 * time.Second
	// killSeconds is the shortest grace period. Zero would remove the pod while it may still be running.
	killSeconds = 1
)

// Pod implements [driver.Instance]. Its methods record what the host wants, and [Pod.Wait] makes the requests.
type Pod struct {
	d                   *Driver
	id, namespace, name string
	revisionUID         string
	ref                 driver.Ref
	changed             notify.Broadcast
	attached            driver.Command // see prepareAttached
	log                 logs.Mirror
	logDone             atomic.Bool
	usage               atomic.Pointer[podUsage]
	toleratedDials      atomic.Int64 // see maxSilentDials

	// Only Wait uses these. secret and spec are nil once they have been created.
	secret       *corev1.Secret
	spec         *corev1.Pod
	attempted    bool   // a request to create the pod has been sent
	deletedWith  *int64 // the grace period of the last deletion
	patchedReady *bool
	eventsDue    time.Time
	eventsDelay  time.Duration
	savingLog    bool // saveLog has been called
	savedLog     bool // and could read the log

	mu      sync.Mutex
	status  Status
	object  *corev1.Pod  // the last that was seen, or nil
	created time.Time    // when the pod was known to exist; zero if it is not yet
	deleted time.Time    // when the host learned of its deletion
	gone    time.Time    // when it was found to be missing
	exit    *driver.Exit // the first that was seen
	warning string       // the latest event that explains why the pod does not start
	unbound string       // explains why one of its claims has no storage yet
	ready   *bool        // see SetReady
	stop    *int64       // the grace period with which the host wants it deleted
	token   string       // see SaveToken

	identity credential.Files  // in the Secret
	renewal  *credential.Files // to be stored there
	renewed  time.Time         // when that may last have happened
	proxied  bool              // see checkProxy
}

// Status returns the pod's status, and a channel that is closed when that may have changed.
func (p *Pod) Status() (Status, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.status
	s.Name, s.Deleted, s.Exited = p.namespace+"/"+p.name, !p.deleted.IsZero(), p.exit != nil
	if !s.IP.IsValid() && s.Detail == "" {
		s.Wait, s.Detail = fleet.WaitStarting, "creating the pod"
	}
	if s.Wait == fleet.WaitStarting && p.warning != "" {
		s.Wait, s.Detail = fleet.WaitContainerConfig, p.warning
	}
	if s.Node == "" && p.unbound != "" {
		s.Wait, s.Detail = fleet.WaitVolume, p.unbound+"; "+s.Detail
	}
	return s, p.changed.Wait()
}

func (p *Pod) update(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
	p.changed.Notify()
}

// observe applies a new version of the pod. Whichever of an exit and a disruption comes first decides how it ended.
func (p *Pod) observe(pod *corev1.Pod, deleted bool) {
	pod.ManagedFields = nil
	p.update(func() {
		s, main, now := &p.status, mainStatus(pod), time.Now()
		p.object, p.created = pod, cmp.Or(p.created, now)
		s.Node, s.Zone = pod.Spec.NodeName, pod.Labels[corev1.LabelTopologyZone]
		s.WasReady = condition(pod, conditionReady).Status != ""
		s.ContainersReady = condition(pod, corev1.ContainersReady).Status == corev1.ConditionTrue
		ready := condition(pod, corev1.PodReady)
		s.NodeNotReady = s.ContainersReady && ready.Status == corev1.ConditionFalse && ready.Reason == "" // a kubelet gives a reason
		if ip, err := netip.ParseAddr(pod.Status.PodIP); err == nil && !s.IP.IsValid() && main.Started != nil && *main.Started {
			s.IP, s.Started, s.Wait, s.Detail = ip, now, "", ""
			s.NodeIP, _ = netip.ParseAddr(pod.Status.HostIP)
			if r := main.State.Running; r != nil && p.created.After(r.StartedAt.Time) && p.ref.ID == "" { // it is being adopted
				s.Started = r.StartedAt.Time
			}
		} else if !s.IP.IsValid() {
			s.Wait, s.Detail = waitingFor(pod)
		}
		if pod.DeletionTimestamp != nil {
			p.deleted = cmp.Or(p.deleted, now)
		}
		if p.exit == nil && p.stop == nil {
			s.Disruption = cmp.Or(s.Disruption, disruption(pod))
		}
		p.exit = cmp.Or(p.exit, exitOf(pod, p.stop != nil || s.Disruption != ""))
		if deleted {
			p.vanishLocked()
		}
	})
}

// missing records that a listing that began at the given time lacks the pod.
func (p *Pod) missing(listed time.Time) {
	p.update(func() {
		if !p.created.IsZero() && !p.created.After(listed) {
			p.vanishLocked()
		}
	})
}

func (p *Pod) vanishLocked() {
	p.gone, p.deleted = cmp.Or(p.gone, time.Now()), cmp.Or(p.deleted, time.Now())
	if p.exit == nil && p.stop == nil {
		p.status.Disruption = cmp.Or(p.status.Disruption, "the pod was deleted")
	}
}

// SetReady shows the host's verdict in the pod's readiness.
func (p *Pod) SetReady(ready bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ready == nil && ready || p.ready != nil && *p.ready != ready || p.ready == nil && p.status.WasReady {
		p.ready = &ready
		p.changed.Notify()
	}
}

// SaveToken stores an assignment token in the pod's Secret, where it supersedes the one in the record.
func (p *Pod) SaveToken(token string) error {
	patch := fmt.Appendf(nil, `{"stringData":{%q:%q}}`, keyToken, token)
	err := p.d.write(p.d.ctx, p.d.core.Patch(types.MergePatchType).Namespace(p.namespace).Resource("secrets").Name(p.name).Body(patch), nil)
	if err == nil {
		p.update(func() { p.token = token })
	}
	return err
}

// SavedToken returns the last token that a host has saved, or "".
func (p *Pod) SavedToken() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.token
}

// Terminate deletes the pod. One that has had clients gets SIGTERM only after its [Hold].
func (p *Pod) Terminate() error {
	t := p.ref.Template
	p.update(func() {
		grace := seconds(Hold(t)) + seconds(t.GracePeriodOrDefault())
		if Hold(t) > time.Second && p.ready == nil && !p.status.WasReady {
			grace = killSeconds
		}
		p.stop = cmp.Or(p.stop, &grace)
	})
	return nil
}

// Kill deletes the pod with the shortest grace period. The kubelet still allows two seconds after SIGTERM.
func (p *Pod) Kill() error {
	p.update(func() { p.stop = new(int64(killSeconds)) })
	return nil
}

// Wait creates the pod, applies the host's requests to it, and returns how it ended.
func (p *Pod) Wait(ctx context.Context) (driver.Exit, error) {
	if p.attached.Streams != nil {
		return p.waitAttached(ctx)
	}
	return p.wait(ctx)
}

func (p *Pod) wait(ctx context.Context) (driver.Exit, error) {
	defer p.d.setProblem(p, nil)
	for backoff := newBackoff(); ctx.Err() == nil; {
		changed := p.changed.Wait()
		exit, recheck := p.outcome(time.Now())
		if exit != nil {
			p.finishLog(ctx)
			return p.explain(ctx, *exit), ctx.Err()
		}
		err := p.reconcile(ctx)
		if err != nil && classify(err) != fleet.WaitAPIServer {
			p.d.setProblem(p, nil)
			backoff.Max = 10 * time.Second
		} else {
			p.d.setProblem(p, err)
		}
		if err != nil {
			recheck, changed = backoff.Next(), p.changed.Wait() // the failure itself is a change
		} else if backoff.Reset(); p.readWarning(ctx) {
			recheck = time.Until(p.eventsDue)
		}
		select {
		case <-changed:
		case <-time.After(recheck):
		case <-ctx.Done():
		}
	}
	return driver.Exit{}, ctx.Err()
}

// outcome returns how the instance has ended, or else when it may end without a change of the pod.
func (p *Pod) outcome(now time.Time) (_ *driver.Exit, recheck time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.ref.Template
	exit, grace := *cmp.Or(p.exit, &driver.Exit{Unknown: true, Detail: "the pod is gone"}), Hold(t)+t.GracePeriodOrDefault()
	var end time.Time
	switch {
	case p.spec != nil && !p.attempted && p.stop != nil, p.object == nil && !p.gone.IsZero() && !t.Exclusive():
		end = now
	case p.exit != nil && (isFinished(p.object) || exit.Container == "" && (!t.Exclusive() || len(t.Sidecars) == 0)):
		end = now
	case !p.gone.IsZero() && t.Exclusive() && (p.object == nil && p.name != "" || p.status.Node != ""): // its kubelet is only beginning to stop it
		end = p.gone.Add(grace + 5*time.Second) // it may be late, and allows two seconds after any hook
	case !p.gone.IsZero():
		end = now
	case !p.deleted.IsZero() && !t.Exclusive() && p.d.Paused() == "":
		end = p.deleted.Add(grace + abandonAfter)
	case p.exit != nil && p.stop == nil: // its other containers must end too, and need no hold
		if p.stop = new(seconds(grace)); Hold(t) > time.Second {
			*p.stop = killSeconds
		}
	}
	if end.IsZero() || now.Before(end) {
		return nil, min(cmp.Or(max(end.Sub(now), 0), time.Minute), time.Minute)
	}
	if p.status.Disruption != "" {
		return &driver.Exit{Disrupted: true, Detail: p.status.Disruption}, 0
	}
	exit.GraceExpired = p.stop != nil && *p.stop != killSeconds && exit.Code == 128+int(syscall.SIGKILL) && !exit.OutOfMemory && exit.Container == ""
	return &exit, 0
}

// reconcile makes the next request that the pod needs, if any. Each can be repeated after its reply was lost.
func (p *Pod) reconcile(ctx context.Context) error {
	p.mu.Lock()
	stop, ready, exists, deleted, gone := p.stop, p.ready, !p.created.IsZero(), !p.deleted.IsZero(), !p.gone.IsZero()
	renewal := p.renewal
	p.mu.Unlock()
	if exists {
		p.spec, p.secret = nil, nil
	}
	if stop != nil || deleted {
		p.saveLog(ctx)
	}
	switch {
	case gone:
	case stop != nil && (p.deletedWith == nil || *stop < *p.deletedWith):
		err := p.d.remove(ctx, p.d.core, "pods", p.namespace, p.name, stop)
		if err == nil {
			if p.deletedWith = stop; !exists { // a request that is still under way finds no Secret, once that is removed
				p.update(p.vanishLocked)
			}
		}
		return err
	case stop == nil && p.spec != nil:
		err := p.create(ctx)
		p.update(func() {
			if err == nil {
				p.created = cmp.Or(p.created, time.Now())
			}
			if p.object != nil {
				return
			}
			if p.status.Wait, p.status.Detail = "", ""; err != nil && classify(err) == fleet.WaitAPIServer {
				p.status.Wait, p.status.Detail = fleet.WaitAPIServer, describeUnavailable(err)
			} else if err != nil {
				p.status.Wait, p.status.Detail = classify(err), err.Error()
			}
		})
		return err
	case ready != nil && !deleted && stop == nil && (p.patchedReady == nil || *ready != *p.patchedReady):
		return p.patchReady(ctx, ready)
	case renewal != nil && exists:
		return p.renew(ctx, renewal)
	}
	return nil
}

// create creates the Secret and the pod. Their names are unique to the instance, so an object that exists is its own.
func (p *Pod) create(ctx context.Context) error {
	if err := p.d.skipped[p.namespace]; err != nil { // the slot may have a pod that Load could not see
		return err
	}
	if err := p.addClaims(ctx); err != nil {
		return err
	}
	if owner := &p.spec.OwnerReferences[0]; owner.UID == "" {
		var stored corev1.Secret
		err := p.d.write(ctx, p.d.core.Post().Namespace(p.namespace).Resource("secrets").Body(p.secret), &stored)
		if apierrors.IsAlreadyExists(err) {
			err = p.d.core.Get().Namespace(p.namespace).Resource("secrets").Name(p.name).Timeout(kubeconfig.RequestTimeout).Do(ctx).Into(&stored)
		}
		if err != nil {
			return err
		}
		owner.UID = stored.UID
	}
	p.attempted = true
	if err := p.d.write(ctx, p.d.core.Post().Namespace(p.namespace).Resource("pods").Body(p.spec), nil); !apierrors.IsAlreadyExists(err) {
		return err
	}
	return nil
}

func (p *Pod) patchReady(ctx context.Context, ready *bool) error {
	want := corev1.ConditionFalse
	if *ready {
		want = corev1.ConditionTrue
	}
	p.mu.Lock()
	shown := p.patchedReady == nil && p.object != nil && condition(p.object, conditionReady).Status == want // by an earlier host process
	p.mu.Unlock()
	if !shown {
		patch := fmt.Appendf(nil, `{"status":{"conditions":[{"type":%q,"status":%q}]}}`, conditionReady, want)
		req := p.d.core.Patch(types.StrategicMergePatchType).Namespace(p.namespace).Resource("pods").Name(p.name).SubResource("status")
		if err := p.d.write(ctx, req.Body(patch), nil); err != nil && !apierrors.IsNotFound(err) {
			return err
		}
	}
	p.patchedReady = ready
	return nil
}

// removeObjects deletes what is left of an instance that has ended.
func (p *Pod) removeObjects(ctx context.Context) error {
	p.mu.Lock()
	gone, grace := !p.gone.IsZero(), (*int64)(nil)
	if p.exit == nil { // it was abandoned, or never ran
		grace = new(int64)
	}
	p.mu.Unlock()
	if !gone {
		if err := p.d.remove(ctx, p.d.core, "pods", p.namespace, p.name, grace); err != nil {
			return err
		}
	}
	return p.d.remove(ctx, p.d.core, "secrets", p.namespace, p.name, nil)
}

// events returns the selected events in the pod's namespace, oldest first. They only explain, so an error omits them.
func (p *Pod) events(ctx context.Context, selector string) []corev1.Event {
	var list corev1.EventList
	_ = p.d.core.Get().Namespace(p.namespace).Resource("events").Param("fieldSelector", selector).
		Timeout(2 * time.Second).MaxRetries(0).Do(ctx).Into(&list)
	slices.SortStableFunc(list.Items, func(a, b corev1.Event) int { return a.LastTimestamp.Compare(b.LastTimestamp.Time) })
	return list.Items
}

// readWarning looks for the cause of a slow start, at growing intervals, and reports whether the pod is still
// starting. Only events show that a volume or the network could not be set up.
func (p *Pod) readWarning(ctx context.Context) (starting bool) {
	if p.explainClaims(ctx) {
		return true
	}
	p.mu.Lock()
	starting = p.status.Wait == fleet.WaitStarting && p.status.Node != "" && p.stop == nil
	p.mu.Unlock()
	if !starting || time.Now().Before(p.eventsDue) {
		return starting
	}
	if !p.eventsDue.IsZero() {
		warning := ""
		for _, e := range p.events(ctx, "involvedObject.name="+p.name) {
			if e.Source.Component == "default-scheduler" || e.Reason == "Scheduled" || e.Reason == "FailedScheduling" {
				continue
			}
			if warning = ""; e.Type == corev1.EventTypeWarning {
				warning = withMessage(e.Reason, e.Message)
			}
		}
		p.update(func() { p.warning = warning })
	}
	p.eventsDelay = retry.Double(p.eventsDelay, 5*time.Second, 20*time.Second)
	p.eventsDue = time.Now().Add(p.eventsDelay)
	return true
}

// explain adds the kubelet's reason for stopping a container, if it runs probes that can do so.
func (p *Pod) explain(ctx context.Context, exit driver.Exit) driver.Exit {
	t := p.ref.Template
	probed := len(t.Sidecars) > 0 || t.Probes.Startup.Type == fleet.ProbeExec || t.Probes.Liveness.Type == fleet.ProbeExec
	if !probed || exit.Disrupted || exit.OutOfMemory || p.deletedWith != nil && exit.Container == "" {
		return exit
	}
	for _, e := range p.events(ctx, "involvedObject.name="+p.name) { // not the probe's own event, which has its output and may quote secrets
		if e.Reason == "Killing" && strings.Contains(e.Message, "failed liveness probe") {
			exit.Reason, exit.Detail = fleet.ExitLivenessProbe, e.Message
		} else if e.Reason == "Killing" && strings.Contains(e.Message, "failed startup probe") {
			exit.Reason, exit.Detail = fleet.ExitStartupProbe, e.Message
		}
	}
	return exit
}

// CheckListening connects to the pod. The result is unknown if nothing answers, as when its node is lost.
func (p *Pod) CheckListening(bool) driver.SocketState {
	status, _ := p.Status()
	addr := netip.AddrPortFrom(status.IP, p.ref.Addr.Port())
	conn, err := net.DialTimeout("tcp", addr.String(), dialTimeout)
	switch {
	case err == nil:
		conn.Close()
		p.toleratedDials.Store(maxSilentDials)
		return p.checkProxy()
	case errors.Is(err, syscall.ECONNREFUSED):
		p.toleratedDials.Store(0)
		return driver.SocketState{Detail: fmt.Sprintf("not listening on 0.0.0.0:%d; listen on $PORT, or declare the port with --port", addr.Port())}
	case p.toleratedDials.Add(-1) >= 0:
		return p.checkProxy()
	}
	return driver.SocketState{Unknown: true, Detail: fmt.Sprintf("cannot reach the pod: %v; check its node, and any NetworkPolicy", err)}
}

// PID returns zero, because the pod's processes are on another machine.
func (p *Pod) PID() int { return 0 }

// Processes returns nothing, for the same reason.
func (p *Pod) Processes() ([]int, time.Duration) { return nil, 0 }
